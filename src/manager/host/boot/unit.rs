//! Finds the systemd units that start etcd, including those generated from init scripts, and
//! generates the manager's replacements.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use disk::replace;
use supervise::{child, discover::has_shim};

use crate::{
    boot::{
        marks::{is_foreign_service_file, is_own_service_file},
        replaced::is_own,
        script,
        service::Service,
        settings::UnitSettings,
    },
    host::HostSettings,
};

/// Runtime units. The directory exists only if systemd is running.
const RUNNING: &str = "/run/systemd/system";
/// The administrator's units, which take precedence over all others.
pub(crate) const ADMIN_UNITS: &str = "/etc/systemd/system";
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
/// The packaged unit that stands for the host's nodes.
pub(crate) const NODES: &str = "etcd.service";
/// The packaged units.
const OWN_AGENT: &str = include_str!("../../../../systemd/etcd-manager.service");
const OWN_NODES: &str = include_str!("../../../../systemd/etcd.service");
/// The packaged units' settings files. A replacement omits them, because they belong to the
/// original unit or script.
const SETTINGS: &str = "EnvironmentFile=-/etc/default/etcd\n\
    EnvironmentFile=-/etc/sysconfig/etcd\n\
    EnvironmentFile=-/etc/etcd-manager/service.conf\n";
const ARGUMENTS: &str = "=--auto\"";
const SERVICE: &str = ".service";
/// The replacement for a drop-in of the original unit.
const NO_SETTINGS: &str = "# Emptied by etcd-manager, which replaced the unit that this drop-in belonged to. The settings\n\
     # that still apply are in the drop-ins named adopted*.conf of this unit and the agent's.\n";
/// A temporary drop-in whose reload action makes the replacement's status loop the unit's main process.
const DETACH_DROP_IN: &str = "[Service]\nNotifyAccess=all\nExecReload=\n\
    ExecReload=/bin/sh -c '(eval \"$$REPORT_NODES\"; exec sleep infinity) & \
    systemd-notify MAINPID=$$!; sleep 1'\n";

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

/// Units with "etcd" in their name that pass `data_dir` to their process. They matter even if the
/// running process was started by hand.
fn for_data_dir(data_dir: &str) -> Vec<String> {
    naming(|value| script::names(value, data_dir))
}

/// The services with "etcd" in their name whose command or environment satisfies `names`.
pub(crate) fn naming(names: impl Fn(&str) -> bool) -> Vec<String> {
    let dirs = [ADMIN_UNITS].into_iter().chain(OTHERS);
    let items = dirs.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    let units = items.filter_map(|item| {
        let name = item.file_name().into_string().ok()?;
        let is_meant = name.contains("etcd") && name.ends_with(SERVICE) && !is_alias(&item.path());
        (is_meant && settings_of(&name).may_start_member(&names)).then_some(name)
    });
    units.collect()
}

/// Whether `path` only gives another name to a unit, as Debian's `etcd2.service` does.
fn is_alias(path: &Path) -> bool {
    let target = fs::read_link(path).unwrap_or_default();
    let Some(name) = target.file_name().and_then(|name| name.to_str()) else { return false };
    !path.ends_with(name) && !name.contains('@') && paths(name, "").iter().any(|it| it.exists())
}

/// The file of `etcd.service`, if that is another installation's and starts at boot.
pub(crate) fn enabled_foreign_etcd() -> Option<PathBuf> {
    let file = paths(NODES, "").into_iter().find(|file| file.exists())?;
    let is_foreign = is_foreign_service_file(&file);
    let is_wanted = |dir: &str| Path::new(dir).join("multi-user.target.wants").join(NODES).exists();
    // `is-enabled` does not report on a unit that was generated from an init script.
    let is_enabled = || {
        OTHERS.into_iter().any(is_wanted)
            || systemctl(&["is-enabled", NODES]).is_ok_and(|state| state.trim() == "enabled")
    };
    // A masked unit is a link to /dev/null.
    (Path::new(RUNNING).is_dir() && file.is_file() && is_foreign && is_enabled()).then_some(file)
}

/// The possible paths of a unit and then of its template, each followed by `suffix`, in order of
/// precedence.
pub(crate) fn paths(unit: &str, suffix: &str) -> Vec<PathBuf> {
    let template = unit.split_once('@').map(|(prefix, _)| format!("{prefix}@{SERVICE}"));
    let names = std::iter::once(unit.to_owned()).chain(template);
    let in_dirs = |name: String| {
        let dirs = [ADMIN_UNITS].into_iter().chain(OTHERS);
        dirs.map(move |dir| Path::new(dir).join(format!("{name}{suffix}")))
    };
    names.flat_map(in_dirs).collect()
}

/// The effective drop-ins of a unit that are not the manager's, by file name.
fn drop_ins(unit: &str) -> BTreeMap<String, PathBuf> {
    let items = paths(unit, ".d").into_iter().filter_map(|dir| fs::read_dir(dir).ok());
    let mut files = BTreeMap::new();
    for item in items.flatten().flatten() {
        files.entry(item.file_name().to_string_lossy().into_owned()).or_insert_with(|| item.path());
    }
    files.retain(|_, file| file.extension().is_some_and(|it| it == "conf") && !is_own(file));
    files
}

/// The settings of a unit and its drop-ins, except those that the manager wrote.
pub(crate) fn settings_of(unit: &str) -> UnitSettings {
    let main = paths(unit, "").into_iter().find(|file| file.exists());
    let files = main.filter(|file| !is_own(file)).into_iter().chain(drop_ins(unit).into_values());
    let texts = files.filter_map(|file| disk::read_small_text(&file).ok().map(|text| (file, text)));
    UnitSettings::parse(unit, &texts.collect::<Vec<_>>())
}

/// The paths under `/etc` that override each of a unit's drop-ins.
pub(crate) fn additions(unit: &str) -> BTreeSet<PathBuf> {
    drop_ins(unit).keys().map(|name| drop_in(unit, name)).collect()
}

/// The path of an administrator's drop-in.
pub(crate) fn drop_in(unit: &str, name: &str) -> PathBuf {
    Path::new(ADMIN_UNITS).join(format!("{unit}.d")).join(name)
}

/// The service that this process runs under, if that is an agent's.
pub(crate) fn current_service() -> Option<Service> {
    Service::of_unit(&unit("self")?)
}

/// The path at which to install the agent's unit, unless the agent is already running under it.
pub(crate) fn of_agent(service: &Service) -> Option<PathBuf> {
    current_service().is_none().then(|| Path::new(ADMIN_UNITS).join(service.unit()))
}

/// Whether the effective unit is the manager's and uses this agent's settings.
fn is_ours(name: &str) -> bool {
    let path = Path::new(ADMIN_UNITS).join(name);
    if path.symlink_metadata().is_ok() {
        return is_own(&path);
    }
    let text = |dir: &&str| disk::read_small_text(Path::new(dir).join(name)).ok();
    current_service().is_some()
        && OTHERS.iter().find_map(text).is_some_and(|it| is_own_service_file(&it))
}

pub(crate) fn unit_of_process(pid: i32) -> Option<String> {
    // A process with a shim belongs to an agent, whichever unit it runs in.
    let unit = if has_shim(pid) { None } else { unit(&pid.to_string()) };
    unit.filter(|unit| Service::of_unit(unit).is_none())
}

/// Returns the reason if a process's unit cannot be replaced: it is a user unit, or may also start
/// other programs.
pub(crate) fn blocker(pid: i32) -> Option<String> {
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
    let dirs = || [ADMIN_UNITS].into_iter().chain(OTHERS);
    let is_for_etcd = |unit: &&str| {
        let texts = dirs().map(|dir| disk::read_small_text(Path::new(dir).join(unit)));
        unit.contains("etcd") || texts.flatten().any(|text| text.contains("etcd"))
    };
    let mut parts = groups.lines().flat_map(|line| line.rsplit('/'));
    parts.find(|part| part.ends_with(SERVICE) && is_for_etcd(part)).map(str::to_owned)
}

/// Detaches a running node from the unit that started it. systemd kills a unit's main process on
/// every restart, so the unit is made to start a shell and use that as its main process.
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
    let dir = Path::new(RUNNING).join(format!("{unit}.d"));
    let file = dir.join("etcd-manager.conf");
    settings.disk.create_dir_all(&dir)?;
    replace(&*settings.disk, &file, DETACH_DROP_IN.as_bytes())?;
    let parted = systemctl(&["daemon-reload"]).and_then(|_| systemctl(&["reload", &unit]));
    settings.disk.remove_file(&file)?;
    // The directory may hold other drop-ins.
    drop(settings.disk.remove_empty_dir(&dir));
    systemctl(&["daemon-reload"])?;
    parted?;
    if is_main()? {
        Err(io::Error::other(format!("the node is still the main process of {unit}")))
    } else {
        Ok(())
    }
}

/// Gives this process a unit's nice level and I/O class, so that the nodes that it starts have them
/// before systemd has restarted it. Both are attributes of each thread.
pub(crate) fn assume_priorities(original: &UnitSettings) -> io::Result<()> {
    let (class, level) =
        (original.last("IOSchedulingClass"), original.last("IOSchedulingPriority"));
    let nice = original.last("Nice").map(|nice| vec!["renice", "--priority", nice]);
    let io = class
        .or(level)
        .map(|_| vec!["ionice", "-c", class.unwrap_or("best-effort"), "-n", level.unwrap_or("4")]);
    for command in [nice, io].into_iter().flatten() {
        let run = |thread: &str| {
            let words = command.iter().copied().chain(["-p", thread]).map(str::to_owned);
            child::tool(Path::new("/usr/bin/env"), &words.collect::<Vec<_>>())
        };
        for thread in fs::read_dir("/proc/self/task")?.flatten() {
            match run(&thread.file_name().to_string_lossy()) {
                Err(error) if thread.path().exists() => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Whether systemd starts this host's agent at boot.
pub(crate) fn is_agent_started() -> bool {
    Path::new(ENABLED_AGENT).exists()
}

/// Generates the replacement for `path`. `nodes` names the unit that stands for the nodes, and
/// `arguments` are the agent's.
pub(crate) fn own(
    settings: &HostSettings,
    service: &Service,
    path: &Path,
    nodes: &str,
    arguments: &str,
) -> String {
    let packaged = match name(path) {
        Some(name) if name == service.unit() => service.rename_in(&OWN_AGENT.replace(NODES, nodes)),
        Some(_) => service.rename_in(OWN_NODES),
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

    const AGENT: &str = "etcd-manager.service";

    #[test]
    fn the_template_has_the_limits_and_sandbox_of_the_agents_unit() {
        let template = include_str!("../../../../systemd/etcd-manager@.service");
        let [ours, theirs] = [template, OWN_AGENT].map(|it| it.split_once("Watchdog").unwrap().1);
        assert_eq!(ours, theirs);
    }

    #[test]
    fn our_units_start_the_agent_that_runs() {
        let settings = settings_below(Path::new("/srv"));
        let path = |name: &str| Path::new(ADMIN_UNITS).join(name);
        let (service, arguments) = (Service::packaged(), "--config /srv/agent.toml");
        let text = |name: &str| own(&settings, &service, &path(name), "etcd3.service", arguments);
        for text in [text("etcd3.service"), text(AGENT)] {
            let lines = |part: &str| text.lines().filter(|it| it.contains(part)).count();
            assert_eq!(lines("Environment=\"DAEMON_ARGS=--config /srv/agent.toml\""), 1, "{text}");
            assert_eq!((lines("EnvironmentFile="), lines("Also=")), (0, 0), "{text}");
            assert!(lines("/opt/em/etcd-manager agent") > 0 && lines("/usr/bin/etcd-m") == 0);
        }
        assert!(
            text(AGENT).contains("unit=etcd3.service") && !text(AGENT).contains("etcd.service")
        );
        assert!(text("etcd3.service.d/override.conf").lines().all(|line| line.starts_with('#')));
    }
}
