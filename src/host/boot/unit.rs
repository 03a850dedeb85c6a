//! Finds the systemd units that start etcd, including those generated from init scripts, and
//! generates the manager's replacements.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use disk::replace;
use supervise::{child, found::has_shim};

use crate::{
    boot::{
        replaced::{OWN_MARK, is_own},
        script,
    },
    host::HostSettings,
};

/// Runtime units. The directory exists only if systemd is running.
const RUNNING: &str = "/run/systemd/system";
/// The administrator's units, which take precedence over all others.
const ADMIN_UNITS: &str = "/etc/systemd/system";
/// The other unit directories, in order of precedence.
const OTHERS: [&str; 6] = [
    RUNNING,
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator.late",
];
/// The symlink that exists if the agent's unit is enabled.
const ENABLED_AGENT: &str = "/etc/systemd/system/multi-user.target.wants/etcd-manager.service";
/// The agent's unit. `NODES` is the unit that stands for the host's nodes.
pub(crate) const AGENT: &str = "etcd-manager.service";
const NODES: &str = "etcd.service";
/// The packaged units.
const OWN_AGENT: &str = include_str!("../../../systemd/etcd-manager.service");
const OWN_NODES: &str = include_str!("../../../systemd/etcd.service");
/// The packaged units' settings files. A replacement omits them, because they belong to the
/// original unit or script.
const SETTINGS: &str = "EnvironmentFile=-/etc/default/etcd\n\
    EnvironmentFile=-/etc/sysconfig/etcd\n\
    EnvironmentFile=-/etc/etcd-manager/service.conf\n";
const ARGUMENTS: &str = "=--auto\"";
const SERVICE: &str = ".service";
/// The replacement for a drop-in of the original unit.
const NO_SETTINGS: &str =
    "# Emptied by etcd-manager, which replaced the unit that this drop-in belonged to.\n";
/// A temporary drop-in whose reload action makes `sleep` the unit's main process.
const DETACH_DROP_IN: &str = "[Service]\nNotifyAccess=all\nExecReload=\n\
    ExecReload=/bin/sh -c '/bin/sleep infinity & systemd-notify MAINPID=$$!; sleep 1'\n";

/// The paths at which to install replacements for the units of this process, these scripts and this
/// data directory. Empty without systemd.
pub(crate) fn of_others(scripts: &[PathBuf], data_dir: &Path, pid: Option<i32>) -> Vec<PathBuf> {
    if !Path::new(RUNNING).is_dir() {
        return Vec::new();
    }
    let of_scripts = scripts.iter().filter_map(|script| script.file_name()?.to_str());
    let mut names: BTreeSet<String> =
        of_scripts.map(|name| name.trim_end_matches(".sh").to_owned() + SERVICE).collect();
    names.extend(pid.and_then(unit_of_process));
    names.extend(for_data_dir(&data_dir.to_string_lossy()));
    names.retain(|name| !is_ours(name));
    names.iter().map(|name| Path::new(ADMIN_UNITS).join(name)).collect()
}

/// Units with "etcd" in their name that mention `data_dir`. They matter even if the running process
/// was started by hand.
fn for_data_dir(data_dir: &str) -> Vec<String> {
    let folders = [ADMIN_UNITS].into_iter().chain(OTHERS);
    let items = folders.filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    let units = items.filter_map(|item| {
        let name = item.file_name().into_string().ok()?;
        let is_meant = name.contains("etcd") && name.ends_with(SERVICE);
        let text = is_meant.then(|| fs::read_to_string(item.path()).ok()).flatten()?;
        script::names(&text, data_dir).then_some(name)
    });
    units.collect()
}

/// The paths under `/etc` that override each of a unit's drop-ins.
pub(crate) fn additions(unit: &str) -> BTreeSet<PathBuf> {
    let name = format!("{unit}.d");
    let folders = [ADMIN_UNITS].into_iter().chain(OTHERS);
    let items = folders.filter_map(|folder| fs::read_dir(Path::new(folder).join(&name)).ok());
    let files = items.flatten().flatten().map(|item| item.path());
    let files = files.filter(|file| file.extension().is_some_and(|it| it == "conf"));
    let own =
        files.filter_map(|file| Some(Path::new(ADMIN_UNITS).join(&name).join(file.file_name()?)));
    own.filter(|file| !is_own(file)).collect()
}

/// The path at which to install the agent's unit, unless the agent is already running under it.
pub(crate) fn of_agent() -> Option<PathBuf> {
    let is_service = unit("self").as_deref() == Some(AGENT);
    (!is_service && Path::new(RUNNING).is_dir()).then(|| Path::new(ADMIN_UNITS).join(AGENT))
}

/// Whether the effective unit is the manager's and uses this agent's settings.
fn is_ours(name: &str) -> bool {
    let path = Path::new(ADMIN_UNITS).join(name);
    if path.symlink_metadata().is_ok() {
        return is_own(&path);
    }
    let text = |folder: &&str| fs::read_to_string(Path::new(folder).join(name)).ok();
    of_agent().is_none() && OTHERS.iter().find_map(text).is_some_and(|it| it.contains(OWN_MARK))
}

fn unit_of_process(pid: i32) -> Option<String> {
    // A process with a shim belongs to an agent, whichever unit it runs in.
    let unit = if has_shim(pid) { None } else { unit(&pid.to_string()) };
    unit.filter(|unit| unit != AGENT)
}

/// Returns the reason if a process's unit cannot be replaced: it is a user unit, or may also start
/// other programs.
pub(crate) fn hindrance(pid: i32) -> Option<String> {
    let unit = unit_of_process(pid)?;
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let is_users = groups.lines().any(|line| line.contains("/user@") && line.contains(&unit));
    let reason = match (is_users, unit.contains("etcd")) {
        (true, _) => "which is a user unit",
        (false, false) => "which may also start other programs",
        (false, true) => return None,
    };
    Some(format!(
        "pid {pid} runs under systemd unit {unit}, {reason}. Restart etcd under a system unit with `etcd` in its name, one host at a time"
    ))
}

/// The etcd-related service that a process runs under. Other services are ignored, because a
/// process started by hand may be in the cgroup of sshd or cron.
fn unit(pid: &str) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let folders = || [ADMIN_UNITS].into_iter().chain(OTHERS);
    let is_for_etcd = |unit: &&str| {
        let texts = folders().map(|folder| fs::read_to_string(Path::new(folder).join(unit)));
        unit.contains("etcd") || texts.flatten().any(|text| text.contains("etcd"))
    };
    let mut parts = groups.lines().flat_map(|line| line.rsplit('/'));
    parts.find(|part| part.ends_with(SERVICE) && is_for_etcd(part)).map(str::to_owned)
}

/// Detaches a running node from the unit that started it. systemd kills a unit's main process on
/// every restart, so the unit is made to start `/bin/sleep` and use that as its main process.
///
/// # Errors
/// The node is still attached: restarting the unit restarts it, until the manager next restarts the
/// node itself.
pub(crate) fn detach_node(settings: &HostSettings, pid: Option<i32>) -> io::Result<()> {
    let Some((pid, unit)) = pid.and_then(|pid| Some((pid, unit_of_process(pid)?))) else {
        return Ok(());
    };
    let is_main = || {
        let shown = systemctl(&["show", "--property", "MainPID", &unit])?;
        Ok::<bool, io::Error>(shown.trim() == format!("MainPID={pid}"))
    };
    if !is_main()? {
        return Ok(());
    }
    let folder = Path::new(RUNNING).join(format!("{unit}.d"));
    let file = folder.join("etcd-manager.conf");
    settings.disk.create_dir_all(&folder)?;
    replace(&*settings.disk, &file, DETACH_DROP_IN.as_bytes())?;
    let parted = systemctl(&["daemon-reload"]).and_then(|_| systemctl(&["reload", &unit]));
    settings.disk.remove_file(&file)?;
    // The directory may hold other drop-ins.
    drop(settings.disk.remove_empty_dir(&folder));
    systemctl(&["daemon-reload"])?;
    parted?;
    if is_main()? {
        Err(io::Error::other(format!("the node is still the main process of {unit}")))
    } else {
        Ok(())
    }
}

/// Whether systemd starts this host's agent at boot.
pub(crate) fn is_agent_started() -> bool {
    Path::new(ENABLED_AGENT).exists()
}

/// Generates the replacement for `path`. `nodes` names the unit that stands for the nodes, and
/// `arguments` are the agent's.
pub(crate) fn own(settings: &HostSettings, path: &Path, nodes: &str, arguments: &str) -> String {
    let packaged = match name(path) {
        Some(AGENT) => OWN_AGENT.replace(NODES, nodes),
        Some(_) => OWN_NODES.to_owned(),
        None => return NO_SETTINGS.to_owned(),
    };
    let lines = packaged.replace(SETTINGS, "");
    // Each unit is enabled separately.
    let lines = lines.lines().filter(|line| !line.starts_with("Also="));
    let text: String = lines.map(|line| format!("{line}\n")).collect();
    text.replace(ARGUMENTS, &format!("={arguments}\""))
        .replace("/usr/bin/etcd-manager", &settings.manager.display().to_string())
}

/// Whether `path` is a unit or a drop-in, as opposed to an init script.
pub(crate) fn is_systemds(path: &Path) -> bool {
    path.starts_with(ADMIN_UNITS)
}

/// The unit name, if `path` is a unit and not a drop-in.
pub(crate) fn name(path: &Path) -> Option<&str> {
    let name = path.strip_prefix(ADMIN_UNITS).ok()?.to_str()?;
    (!name.contains('/')).then_some(name)
}

/// Whether systemd starts a unit at boot.
pub(crate) fn is_enabled(path: &Path) -> bool {
    name(path).is_some_and(|name| systemctl(&["is-enabled", name]).is_ok())
}

/// Runs `systemctl` without letting it touch init scripts of the same name, and returns its stdout.
///
/// # Errors
/// The command fails; the message is its stderr.
pub(crate) fn systemctl(arguments: &[&str]) -> io::Result<String> {
    let program = ["SYSTEMCTL_SKIP_SYSV=1", "/bin/systemctl"];
    let words: Vec<String> = program.iter().chain(arguments).map(|&word| word.to_owned()).collect();
    let output = child::tool(Path::new("/usr/bin/env"), &words)?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::replaced::settings_below;

    #[test]
    fn our_units_start_the_agent_that_runs() {
        let settings = settings_below(Path::new("/srv"));
        let path = |name: &str| Path::new(ADMIN_UNITS).join(name);
        let text =
            |name: &str| own(&settings, &path(name), "etcd3.service", "--config /srv/agent.toml");
        for text in [text("etcd3.service"), text(AGENT)] {
            let lines = |part: &str| text.lines().filter(|it| it.contains(part)).count();
            assert_eq!(lines("Environment=\"DAEMON_ARGS=--config /srv/agent.toml\""), 1, "{text}");
            assert_eq!((lines("EnvironmentFile="), lines("Also=")), (0, 0), "{text}");
            assert_eq!((lines("/opt/em/etcd-manager agent"), lines("/usr/bin/etcd-m")), (1, 0));
        }
        assert!(
            text(AGENT).contains("start etcd3.service") && !text(AGENT).contains(" etcd.service")
        );
        assert!(text("etcd3.service.d/override.conf").lines().all(|line| line.starts_with('#')));
    }
}
