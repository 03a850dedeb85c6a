//! The commands with which systemd units start an etcd that the manager does not control.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use super::{settings::UnitSettings, unit};

/// A command with its variables expanded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnitCommand {
    pub unit: String,
    /// Starts with the program.
    pub words: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub dir: PathBuf,
    /// The environment files that this user may not read.
    pub denied: Vec<String>,
    /// Whether it starts at boot.
    pub is_enabled: bool,
}

/// Blocks.
#[must_use]
pub fn all() -> Vec<UnitCommand> {
    let names = BTreeSet::from_iter(unit::naming(|value| value.contains("etcd")));
    let units = names.into_iter().filter(|name| !name.contains("@."));
    units.filter_map(|name| command(&name, &unit::settings_of(&name))).collect()
}

/// The unit under which a process runs, unless that is an agent's.
#[must_use]
pub fn unit_of(pid: i32) -> Option<String> {
    unit::unit_of_process(pid)
}

fn command(unit: &str, settings: &UnitSettings) -> Option<UnitCommand> {
    let mut pairs =
        Vec::from_iter(settings.list("Environment").into_iter().filter_map(shlex::split).flatten());
    let mut denied = Vec::new();
    for file in settings.list("EnvironmentFile").into_iter().map(|it| it.trim_start_matches('-')) {
        match disk::read_small_text(file) {
            Ok(text) => pairs.extend(assignments(&text)),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                denied.push(file.to_owned());
            }
            Err(_) => {}
        }
    }
    let pairs = pairs.iter().filter_map(|it| it.split_once('='));
    let variables = pairs.map(|(name, value)| (name.trim().to_owned(), value.to_owned())).collect();
    let mut words = shlex::split(settings.last("ExecStart")?.trim_start_matches(['-', '+', '!']))?;
    // Red Hat's unit starts etcd through a shell.
    if let [_, option, script] = &*words
        && option == "-c"
    {
        words = shlex::split(script)?;
    }
    let is_etcd = |word: &String| {
        Path::new(word).file_name().is_some_and(|it| it == "etcd" || it == "etcd-node")
    };
    let start = words.iter().position(is_etcd)?;
    // The flags of an etcd in a container name other files.
    if ["docker", "podman", "nerdctl"].iter().any(|it| words[0].ends_with(it)) {
        return None;
    }
    let words = words[start..].iter().flat_map(|it| expand(it, &variables)).collect();
    let dir = settings.last("WorkingDirectory").unwrap_or("/").trim_start_matches('-').into();
    let is_enabled = Path::new(unit::ADMIN_UNITS).join("multi-user.target.wants").join(unit);
    let is_enabled = is_enabled.is_symlink();
    Some(UnitCommand { unit: unit.to_owned(), words, variables, dir, denied, is_enabled })
}

/// The lines of an environment file, without their quotes.
fn assignments(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", "");
    let lines = text.lines().map(str::trim).filter(|it| !it.starts_with(['#', ';']));
    lines.filter_map(|it| Some(shlex::split(it)?.join(" "))).collect()
}

/// `$NAME` as a word of its own is split at spaces. `${NAME}` is replaced anywhere.
fn expand(word: &str, variables: &BTreeMap<String, String>) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    if let Some(name) = word.strip_prefix('$').filter(|it| !it.starts_with('{')) {
        return shlex::split(value(name)).unwrap_or_default();
    }
    let mut parts = word.split("${");
    let first = parts.next();
    let rest =
        parts.filter_map(|it| it.split_once('}')).flat_map(|(name, rest)| [value(name), rest]);
    vec![first.into_iter().chain(rest).collect()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_units_of_debian_and_red_hat_are_expanded() {
        let words = |start: &str| {
            let text = format!(
                "[Service]\nEnvironment=OLD=x\nEnvironment=\nEnvironment=NAME=a \"ARGS=--x 1\"\nExecStart={start}\n"
            );
            let settings = UnitSettings::parse("etcd.service", &[(PathBuf::new(), text)]);
            command("etcd.service", &settings).map(|it| it.words.join("|"))
        };
        assert_eq!(words("/usr/bin/etcd $ARGS $OLD").unwrap(), "/usr/bin/etcd|--x|1");
        let shell = r#"/bin/bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd --name=\"${NAME}\"""#;
        assert_eq!(words(shell).unwrap(), "/usr/bin/etcd|--name=a");
        assert_eq!(words("/usr/bin/docker run --name etcd image"), None);
        assert_eq!(words("/usr/bin/etcd-manager agent"), None);
        assert_eq!(assignments("# A=0\nA=\"1 2\"\r\n\nB=3"), ["A=1 2", "", "B=3"]);
    }
}
