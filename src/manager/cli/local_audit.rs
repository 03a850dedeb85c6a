//! Selects the commands that change files or hosts without an agent, for this machine's audit log.

use clap::ArgMatches;

/// Each command's name in the log, and the arguments that are recorded. None of them is secret.
const COMMANDS: [(&str, &[&str]); 11] = [
    ("token", &["host"]),
    ("join", &[]),
    ("readdress", &[]),
    ("offboard", &["name", "done"]),
    ("uninstall", &["hosts"]),
    ("user-add", &["name"]),
    ("pki-init", &["name"]),
    ("pki-issue", &["kind", "holder"]),
    ("pki-revoke", &["holder"]),
    ("pki-rotate", &[]),
    ("pki-upgrade", &[]),
];

/// The operation and its details, if the command is recorded.
pub(crate) fn describe(mut matches: &ArgMatches) -> Option<(&'static str, String)> {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    let (name, arguments) = COMMANDS.into_iter().find(|(name, _)| *name == words.join("-"))?;
    let is_set = |flag| matches!(matches.try_get_one::<bool>(flag), Ok(Some(true)));
    if is_set("dry_run") || is_set("on_host") {
        return None;
    }
    if is_set("expiring") {
        return Some((name, "--renew --expiring".to_owned()));
    }
    let values = arguments.iter().filter_map(|id| matches.get_raw(id)).flatten();
    Some((name, values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(" ")))
}
