//! Readers for values that several sections share: paths, binaries, names and the metrics address.

use std::{
    net::SocketAddr,
    path::{Component, Path, PathBuf},
};

use crate::{
    cluster::Binary,
    diagnostic::{Code, Report},
    raw::{Located, Section},
};

/// Longest path of a unix socket, without its final NUL.
const SOCKET_PATH_MAX: usize = 107;
const NAME_BYTES_MAX: usize = 63;
/// The agents' default port, next to etcd's 2379 and 2380.
pub const AGENT_PORT: u16 = 2378;

/// Resolves a path against `base`, and removes `.` and `..` lexically.
pub(crate) fn resolve(base: &Path, path: &str) -> PathBuf {
    let mut whole = PathBuf::new();
    for part in base.join(path).components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir
                if matches!(whole.components().next_back(), Some(Component::Normal(_))) =>
            {
                whole.pop();
            }
            Component::ParentDir if whole.has_root() => {}
            part => whole.push(part),
        }
    }
    whole
}

/// Reports a state directory whose socket path would be too long to bind.
pub(crate) fn check_socket(state_dir: &Located<PathBuf>, report: &mut Report<'_>) {
    let socket = state_dir.value.join("agent.sock");
    let length = socket.as_os_str().len();
    if length > SOCKET_PATH_MAX {
        let reason =
            format!("the agent's socket path is too long ({length} bytes): {}", socket.display());
        let remedy = format!(
            "set a shorter `state-dir` under [agent]; the limit is {SOCKET_PATH_MAX} bytes, including `/agent.sock`"
        );
        report.error(Code::PathTooLong, &state_dir.span, reason, remedy);
    }
}

/// Derives a valid name from arbitrary text, leaving space for a suffix. `None` if nothing remains.
pub(crate) fn name_from(text: &str, suffix: &str) -> Option<String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || ['.', '_', '-'].contains(&c);
    let words: Vec<&str> = text.split(|c| !is_legal(c)).filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-").trim_start_matches(['.', '_', '-']).to_owned();
    name.truncate(NAME_BYTES_MAX.saturating_sub(suffix.len()));
    (!name.is_empty()).then(|| name + suffix)
}

/// Validates a name for use in flags, member lists, file names and tables.
pub(crate) fn legal_name(
    key: &str,
    name: &Located<&str>,
    report: &mut Report<'_>,
) -> Option<String> {
    legal_name_with(None, key, name, report)
}

/// Like [`legal_name`], with one more permitted character.
pub(crate) fn legal_name_with(
    extra: Option<char>,
    key: &str,
    name: &Located<&str>,
    report: &mut Report<'_>,
) -> Option<String> {
    let text = name.value;
    let legal = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c) || Some(c) == extra)
        && text.len() <= NAME_BYTES_MAX;
    if legal {
        return Some(text.to_owned());
    }
    let reason = format!("{text:?} is not a valid {key}");
    let extra = extra.map_or_default(|it| format!("`{it}`, "));
    let remedy = format!(
        "use at most {NAME_BYTES_MAX} letters, digits, {extra}`.`, `_` and `-`, starting with a letter or digit"
    );
    report.error(Code::IllegalName, &name.span, reason, remedy);
    None
}

/// Reads a path key and resolves it against `base`.
pub(crate) fn path(section: &Section, key: &str, base: &Path) -> Option<Located<PathBuf>> {
    section.text(key).map(|path| Located::new(resolve(base, path.value), path.span))
}

/// Reads the `binary` key.
pub(crate) fn binary(section: &Section, base: &Path) -> Option<Binary> {
    section.text("binary").map(|binary| match binary.value {
        "in-tree" => Binary::InTree,
        path => Binary::Path(resolve(base, path)),
    })
}

/// Reads the `metrics` key.
pub(crate) fn metrics(section: &Section, report: &mut Report<'_>) -> Option<SocketAddr> {
    let given = section.text("metrics")?;
    if let Ok(address) = given.value.parse() {
        return Some(address);
    }
    let reason = format!("{:?} is not an IP address and port", given.value);
    report.error(
        Code::IllegalUrl,
        &given.span,
        reason,
        "use the form `127.0.0.1:2377` or `[::1]:2377`",
    );
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_are_resolved_and_normalised() {
        let base = Path::new("/etc/etcd/config");
        for (path, whole) in [
            ("../.local", "/etc/etcd/.local"),
            ("./a/./b/../c", "/etc/etcd/config/a/c"),
            ("/data/x", "/data/x"),
            ("../../../../../x", "/x"),
        ] {
            assert_eq!(resolve(base, path), Path::new(whole), "{path}");
        }
        assert_eq!(resolve(Path::new("config"), "../../x"), Path::new("../x"));
    }
}
