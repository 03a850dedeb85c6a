//! Asks before an effect that the command line does not name. A script is refused, and gets the
//! command line that names it.

use crate::{
    outcome::{Failure, REFUSED},
    session::Session,
};

/// An effect that needs the operator's consent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Consent<'a> {
    /// A clause that describes the effect, and any alternative.
    pub(crate) danger: &'a str,
    /// The options that give the consent.
    pub(crate) options: &'a [&'a str],
}

impl Consent<'_> {
    /// A dry run is refused like the real command, but asks no question.
    pub(crate) fn require(self, is_dry_run: bool, session: &mut Session) -> Result<(), Failure> {
        if self.is_given(is_dry_run, session)? {
            return Ok(());
        }
        let (danger, command) = (self.danger, repeated(self.options));
        let text = format!("nothing was changed: {danger}\nTo accept that, run:\n  {command}");
        Err(Failure::new(REFUSED, text))
    }

    /// Whether the operator agrees on a terminal.
    pub(crate) fn is_given(self, is_dry_run: bool, session: &mut Session) -> Result<bool, Failure> {
        if !session.can_ask() {
            return Ok(false);
        }
        session.warning(self.danger);
        Ok(is_dry_run || session.confirm("Continue?")?)
    }
}

/// The command line of this process with further options, for a shell.
#[must_use]
pub fn repeated(options: &[&str]) -> String {
    let given = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    with_options(given, options)
}

/// `--revision` replaces `--at`, because they conflict.
fn with_options(mut given: impl Iterator<Item = String>, options: &[&str]) -> String {
    let replaces_time = options.contains(&"--revision");
    let mut words = vec!["etcd-manager".to_owned()];
    while let Some(word) = given.next() {
        if replaces_time && word == "--at" {
            given.next();
        } else if !replaces_time || !word.starts_with("--at=") {
            words.push(base::shell::word(&word));
        }
    }
    // A switch must not be given twice.
    let are_switches = options.iter().all(|it| it.starts_with("--"));
    let new = options.iter().map(|word| base::shell::word(word));
    let new = Vec::from_iter(new.filter(|it| !(are_switches && words.contains(it))));
    words.extend(new);
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_command_has_the_same_words_and_one_selector() {
        let repeated = |given: &[&str], options: &[&str]| {
            with_options(given.iter().map(|&it| it.to_owned()), options)
        };
        let given = ["restore", "--at", "1h ago", "-f", "a b"];
        assert_eq!(
            repeated(&given, &["--again"]),
            "etcd-manager restore --at '1h ago' -f 'a b' --again"
        );
        assert_eq!(
            repeated(&["apply", "--yes"], &["--revert", "--yes"]),
            "etcd-manager apply --yes --revert"
        );
        for given in [&given[..], &["restore", "--at=1h ago", "-f", "a b"]] {
            assert_eq!(
                repeated(given, &["--revision", "4"]),
                "etcd-manager restore -f 'a b' --revision 4"
            );
        }
    }
}
