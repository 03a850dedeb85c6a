//! Units by which systemd starts a node at boot: its own, or those that it makes of scripts. The manager's take their place.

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

/// Units of this boot; the folder exists only where systemd runs.
const RUNNING: &str = "/run/systemd/system";
/// Where an administrator's units are; they count before all others of their name.
const OF_ADMINISTRATOR: &str = "/etc/systemd/system";
/// Where the others are, the first one counting.
const OTHERS: [&str; 6] = [
    RUNNING,
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator.late",
];
/// What systemd has where the agent's unit is enabled.
const ENABLED_AGENT: &str = "/etc/systemd/system/multi-user.target.wants/etcd-manager.service";
/// The agent's unit, and that of its nodes.
pub(crate) const AGENT: &str = "etcd-manager.service";
const NODES: &str = "etcd.service";
/// Both as packages install them.
const OWN_AGENT: &str = include_str!("../../../systemd/etcd-manager.service");
const OWN_NODES: &str = include_str!("../../../systemd/etcd.service");
/// How they read their settings. On a host that had another unit or script these files have that one's.
const SETTINGS: &str = "EnvironmentFile=-/etc/default/etcd\n\
    EnvironmentFile=-/etc/sysconfig/etcd\n\
    EnvironmentFile=-/etc/etcd-manager/service.conf\n";
const ARGUMENTS: &str = "=--file /etc/etcd-manager/cluster.toml\"";
const SERVICE: &str = ".service";
/// What a changed setting of another unit is replaced by.
const NO_SETTINGS: &str =
    "# etcd-manager has put its own unit into the place of the one that this was for.\n";
/// For one reload: whoever is told to systemd then is the unit's main process.
const PARTING: &str = "[Service]\nNotifyAccess=all\nExecReload=\n\
    ExecReload=/bin/sh -c '/bin/sleep infinity & systemd-notify MAINPID=$$!; sleep 1'\n";

/// Units to put ours in the place of, where systemd runs: that of the process, those of the scripts, and those that are for the data dir.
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
    names.iter().map(|name| Path::new(OF_ADMINISTRATOR).join(name)).collect()
}

/// Units that are named after etcd and name a data dir: somebody may have started the process without them.
fn for_data_dir(data_dir: &str) -> Vec<String> {
    let folders = [OF_ADMINISTRATOR].into_iter().chain(OTHERS);
    let items = folders.filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    let units = items.filter_map(|item| {
        let name = item.file_name().into_string().ok()?;
        let is_meant = name.contains("etcd") && name.ends_with(SERVICE);
        let text = is_meant.then(|| fs::read_to_string(item.path()).ok()).flatten()?;
        script::names(&text, data_dir).then_some(name)
    });
    units.collect()
}

/// Files that change settings of a unit: one of the administrator's counts before another of its name.
pub(crate) fn additions(unit: &str) -> BTreeSet<PathBuf> {
    let name = format!("{unit}.d");
    let folders = [OF_ADMINISTRATOR].into_iter().chain(OTHERS);
    let items = folders.filter_map(|folder| fs::read_dir(Path::new(folder).join(&name)).ok());
    let files = items.flatten().flatten().map(|item| item.path());
    let files = files.filter(|file| file.extension().is_some_and(|it| it == "conf"));
    let own = files
        .filter_map(|file| Some(Path::new(OF_ADMINISTRATOR).join(&name).join(file.file_name()?)));
    own.filter(|file| !is_own(file)).collect()
}

/// The agent's own unit, unless this agent is run by it.
pub(crate) fn of_agent() -> Option<PathBuf> {
    let is_service = unit("self").as_deref() == Some(AGENT);
    (!is_service && Path::new(RUNNING).is_dir()).then(|| Path::new(OF_ADMINISTRATOR).join(AGENT))
}

/// Whether the unit that counts is ours, and is read with this agent's settings.
fn is_ours(name: &str) -> bool {
    let path = Path::new(OF_ADMINISTRATOR).join(name);
    if path.symlink_metadata().is_ok() {
        return is_own(&path);
    }
    let text = |folder: &&str| fs::read_to_string(Path::new(folder).join(name)).ok();
    of_agent().is_none() && OTHERS.iter().find_map(text).is_some_and(|it| it.contains(OWN_MARK))
}

fn unit_of_process(pid: i32) -> Option<String> {
    // What has a shim belongs to an agent, of whatever unit.
    let unit = if has_shim(pid) { None } else { unit(&pid.to_string()) };
    unit.filter(|unit| unit != AGENT)
}

/// Why the unit that a process runs as cannot be replaced: it may start other programs as well, or is a user's.
pub(crate) fn hindrance(pid: i32) -> Option<String> {
    let unit = unit_of_process(pid)?;
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let is_users = groups.lines().any(|line| line.contains("/user@") && line.contains(&unit));
    let reason = match (is_users, unit.contains("etcd")) {
        (true, _) => "which is a unit of a user's own",
        (false, false) => "which may be for other programs too",
        (false, true) => return None,
    };
    Some(format!(
        "pid {pid} is run by systemd as {unit}, {reason}: start etcd by a system unit that is named after it, one host after the other"
    ))
}

/// The service that systemd runs a process as. What somebody has started by hand may be in the group of sshd or cron.
fn unit(pid: &str) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let folders = || [OF_ADMINISTRATOR].into_iter().chain(OTHERS);
    let is_for_etcd = |unit: &&str| {
        let texts = folders().map(|folder| fs::read_to_string(Path::new(folder).join(unit)));
        unit.contains("etcd") || texts.flatten().any(|text| text.contains("etcd"))
    };
    let mut parts = groups.lines().flat_map(|line| line.rsplit('/'));
    parts.find(|part| part.ends_with(SERVICE) && is_for_etcd(part)).map(str::to_owned)
}

/// Has the unit that has started a node go on without it: at each restart systemd ends a unit's main process. `/bin/sleep` becomes
/// that, as the unit itself starts it.
///
/// # Errors
/// The system's: then a restart of the unit still restarts the node, until the manager has renewed it.
pub(crate) fn part_from(settings: &HostSettings, pid: Option<i32>) -> io::Result<()> {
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
    replace(&*settings.disk, &file, PARTING.as_bytes())?;
    let parted = systemctl(&["daemon-reload"]).and_then(|_| systemctl(&["reload", &unit]));
    settings.disk.remove_file(&file)?;
    // Others may have something there as well.
    drop(settings.disk.remove_empty_dir(&folder));
    systemctl(&["daemon-reload"])?;
    parted?;
    if is_main()? { Err(io::Error::other(format!("{unit} keeps it"))) } else { Ok(()) }
}

/// Whether systemd starts this host's agent at boot.
pub(crate) fn is_agent_started() -> bool {
    Path::new(ENABLED_AGENT).exists()
}

/// Ours for this path. `nodes`: the unit that stands for the nodes; `arguments`: what the agent runs with.
pub(crate) fn own(settings: &HostSettings, path: &Path, nodes: &str, arguments: &str) -> String {
    let packaged = match name(path) {
        Some(AGENT) => OWN_AGENT.replace(NODES, nodes),
        Some(_) => OWN_NODES.to_owned(),
        None => return NO_SETTINGS.to_owned(),
    };
    let lines = packaged.replace(SETTINGS, "");
    // Each is enabled by its name.
    let lines = lines.lines().filter(|line| !line.starts_with("Also="));
    let text: String = lines.map(|line| format!("{line}\n")).collect();
    text.replace(ARGUMENTS, &format!("={arguments}\""))
        .replace("/usr/bin/etcd-manager", &settings.manager.display().to_string())
}

/// Whether systemd reads a file.
pub(crate) fn is_systemds(path: &Path) -> bool {
    path.starts_with(OF_ADMINISTRATOR)
}

/// The name of a unit, if that is what a file is.
pub(crate) fn name(path: &Path) -> Option<&str> {
    let name = path.strip_prefix(OF_ADMINISTRATOR).ok()?.to_str()?;
    (!name.contains('/')).then_some(name)
}

/// Whether systemd starts a unit at boot.
pub(crate) fn is_enabled(path: &Path) -> bool {
    name(path).is_some_and(|name| systemctl(&["is-enabled", name]).is_ok())
}

/// Has systemd do or tell something of its units, and leave scripts of their names alone.
///
/// # Errors
/// What it complains of.
pub(crate) fn systemctl(arguments: &[&str]) -> io::Result<String> {
    let program = ["SYSTEMCTL_SKIP_SYSV=1", "/bin/systemctl"];
    let words: Vec<String> = program.iter().chain(arguments).map(|&word| word.to_owned()).collect();
    let said = child::tool(Path::new("/usr/bin/env"), &words)?;
    Ok(String::from_utf8_lossy(&said).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::replaced::settings_below;

    #[test]
    fn our_units_start_the_agent_that_runs() {
        let settings = settings_below(Path::new("/srv"));
        let path = |name: &str| Path::new(OF_ADMINISTRATOR).join(name);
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
