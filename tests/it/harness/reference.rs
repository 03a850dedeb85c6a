//! The version at which the differential tests run: 3.5, unless `REFERENCE_VERSION` is 3.6 or 3.7.
//! It selects both the stock etcd and the `--etcd-version` of every unmanaged `etcd-node`.

use super::oracle::Kind;

pub(crate) const VARIABLE: &str = "REFERENCE_VERSION";

/// Each value of `--etcd-version`, with the stock etcd that it imitates.
pub(crate) const ALL: [(&str, Kind); 3] =
    [("3.5", Kind::Real35), ("3.6", Kind::Real36), ("3.7", Kind::Real37)];

/// The selected version, for example `3.5`.
pub(crate) fn version() -> &'static str {
    selected().map_or("3.5", |(version, _)| version)
}

/// The stock etcd to compare with.
pub(crate) fn kind() -> Kind {
    selected().map_or(Kind::Real35, |(_, kind)| kind)
}

/// Like [`kind`], followed by 3.4 if the version is 3.5.
pub(crate) fn kinds() -> Vec<Kind> {
    let kind = kind();
    if kind == Kind::Real35 { vec![kind, Kind::Real34] } else { vec![kind] }
}

/// Adapts a server's command line, which has the flags of 3.5, to the selected version.
pub(super) fn adapt(kind: Kind, arguments: &[String]) -> Vec<String> {
    let Some((version, _)) = selected() else { return arguments.to_vec() };
    match kind {
        // A flag of the test's own comes later, and overrides this one.
        Kind::Ours => [&[format!("--etcd-version={version}")], arguments].concat(),
        Kind::Real37 => arguments.iter().map(|argument| without_experimental(argument)).collect(),
        _ => arguments.to_vec(),
    }
}

fn without_experimental(argument: &str) -> String {
    if argument.starts_with("--experimental-initial-corrupt-check") {
        return "--feature-gates=InitialCorruptCheck=true".to_owned();
    }
    argument.replacen("--experimental-", "--", 1)
}

#[expect(clippy::disallowed_methods, reason = "an environment variable selects the version")]
fn selected() -> Option<(&'static str, Kind)> {
    let given = std::env::var(VARIABLE).ok()?;
    let known = ALL.into_iter().find(|(version, _)| *version == given);
    assert!(known.is_some(), "{VARIABLE} is {given:?}: use 3.5, 3.6 or 3.7");
    known
}
