//! Names an agent's service. A host's first agent uses the packaged names. The agent of each further
//! cluster has a unit, PID file and log that are named after that cluster.

use std::{
    fs,
    path::{Path, PathBuf},
};

use spec::agent_file;

use crate::boot::replaced;

const PREFIX: &str = "etcd-manager";
pub(crate) const CONFIG_DIR: &str = "/etc/etcd-manager";
/// The directories in which an adoption writes scripts and units.
const DIRS: [&str; 3] = ["/etc/systemd/system", "/etc/init.d", "/etc/rc.d/init.d"];

/// The names under which the init system runs an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Service {
    /// `etcd-manager`, `etcd-manager-CLUSTER`, or `etcd-manager@NAME` from the template unit.
    stem: String,
}

impl Service {
    pub(crate) fn packaged() -> Self {
        Self { stem: PREFIX.to_owned() }
    }

    pub(crate) fn of_cluster(cluster: &str) -> Self {
        Self { stem: format!("{PREFIX}-{cluster}") }
    }

    /// The service, if `unit` is an agent's.
    pub(crate) fn of_unit(unit: &str) -> Option<Self> {
        let stem = unit.strip_suffix(".service")?;
        let rest = stem.strip_prefix(PREFIX)?;
        (rest.is_empty() || rest.starts_with(['-', '@'])).then(|| Self { stem: stem.to_owned() })
    }

    /// The service that a generated script or unit belongs to, by its PID file.
    fn named_in(text: &str) -> Option<Self> {
        let (stem, _) = text.split_once(".pid\n")?;
        Self::of_unit(&format!("{}.service", stem.rsplit_once('/')?.1))
    }

    /// The service of the agent with this state directory. An earlier choice is kept.
    pub(crate) fn choose(state_dir: &Path, cluster: &str) -> Self {
        let mut written = replaced::all(state_dir).into_iter();
        let chosen =
            written.find_map(|(file, _)| Self::named_in(&disk::read_small_text(file).ok()?));
        chosen.unwrap_or_else(|| {
            if is_packaged_taken(state_dir) { Self::of_cluster(cluster) } else { Self::packaged() }
        })
    }

    pub(crate) fn unit(&self) -> String {
        format!("{}.service", self.stem)
    }

    fn pid_file(&self) -> String {
        format!("/var/run/{}.pid", self.stem)
    }

    /// Gives a packaged script or unit this service's names.
    pub(crate) fn rename_in(&self, text: &str) -> String {
        ["service", "pid", "log"].iter().fold(text.to_owned(), |text, end| {
            text.replace(&format!("{PREFIX}.{end}"), &format!("{}.{end}", self.stem))
        })
    }

    /// A script or unit of this service that starts the agent of another state directory.
    pub(crate) fn used_by_other(&self, state_dir: &Path) -> Option<PathBuf> {
        let items = DIRS.iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten();
        let mut files = items.flatten().map(|item| item.path()).filter(|it| replaced::is_own(it));
        files.find(|file| {
            let text = disk::read_small_text(file).unwrap_or_default();
            Self::named_in(&text).as_ref() == Some(self)
                && started_state_dir(&text).is_some_and(|dir| dir != state_dir)
        })
    }
}

/// The PID file that the init system will expect of the agent with this state directory.
#[must_use]
pub fn agent_pid_file(state_dir: &Path, cluster: &str) -> String {
    Service::choose(state_dir, cluster).pid_file()
}

/// Whether another agent runs under the packaged names, or will after a boot.
fn is_packaged_taken(state_dir: &Path) -> bool {
    let packaged = Service::packaged();
    let text = fs::read_to_string(packaged.pid_file()).unwrap_or_default();
    let pid = text.lines().next().and_then(|line| line.parse::<u32>().ok());
    if pid == Some(std::process::id()) {
        return false;
    }
    let command = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
    command.is_some_and(|command| command.split('\0').nth(1) == Some("agent"))
        || packaged.used_by_other(state_dir).is_some()
        || automatic_state_dir().is_some_and(|dir| dir != state_dir)
}

/// The state directory of `agent --auto`.
fn automatic_state_dir() -> Option<PathBuf> {
    let [config, spec] = ["agent.toml", "cluster.toml"].map(|it| Path::new(CONFIG_DIR).join(it));
    if agent_file::names_a_host(&config) {
        return agent_file::state_dir(&config).ok();
    }
    spec::state_dir(&spec).ok()
}

/// The state directory of the agent that a generated script or unit starts.
fn started_state_dir(text: &str) -> Option<PathBuf> {
    let arguments = text.split_once("DAEMON_ARGS=")?.1.lines().next()?.trim_matches(['"', '\'']);
    match arguments.split_once(' ')? {
        ("--config", file) => agent_file::state_dir(file.as_ref()).ok(),
        ("--file", file) => spec::state_dir(file.as_ref()).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_file_names_its_service() {
        let script = include_str!("../../../../sysvinit/etcd");
        for text in [script, include_str!("../../../../systemd/etcd-manager.service")] {
            assert_eq!(Service::named_in(text), Some(Service::packaged()));
            let events = Service::of_cluster("k8s.events");
            let text = events.rename_in(text);
            assert!(!text.contains("etcd-manager.pid") && !text.contains("etcd-manager.service"));
            assert_eq!(Service::named_in(&text), Some(events));
        }
        assert_eq!(Service::of_unit("etcd-events.service"), None);
    }
}
