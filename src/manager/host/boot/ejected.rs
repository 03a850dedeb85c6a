//! The plain systemd unit that runs a member after `eject`.
//!
//! One file decides who starts the member. Once it exists, systemd starts the member at boot and the
//! agent refuses to. It is written by one rename, so no reboot starts the member twice or not at all.

use std::{
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use disk::Disk;
use spec::{DataPaths, Launch};

use crate::{
    boot::{
        marks::is_foreign_service_file,
        replaced::{self, Before},
        service::Service,
        unit::{self, ADMIN_UNITS, NODES},
    },
    start_error::StartError,
};

/// The unit's first line, by which the agent finds it.
fn mark(data_dir: &Path) -> String {
    format!("# Ejected from etcd-manager: {}", data_dir.display())
}

/// The text of the unit. No path may need quoting.
#[must_use]
pub fn unit_text(launch: &Launch, paths: &DataPaths, environment_file: &Path) -> String {
    let (mark, data_dir) = (mark(&paths.data_dir), paths.data_dir.display());
    let (binary, environment_file) = (launch.binary.display(), environment_file.display());
    let wal_dir = paths.wal_dir.as_ref().map_or_default(|it| format!(" {}", it.display()));
    let user = launch.user.as_deref().unwrap_or("root");
    format!(
        "{mark}
[Unit]
Description=etcd
Wants=network-online.target
After=network-online.target
RequiresMountsFor={binary} {data_dir}{wal_dir}
# A member that has lost its data must be replaced, not started.
AssertDirectoryNotEmpty={data_dir}/member

[Service]
Type=notify
User={user}
Environment=ETCD_DATA_DIR={data_dir}
EnvironmentFile={environment_file}
ExecStart={binary}
Restart=on-failure
RestartSec=5
# etcd is ready only once it has a quorum.
TimeoutStartSec=0
LimitNOFILE=65536
LimitMEMLOCK=infinity
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"
    )
}

/// The name of the installed plain unit of the member in `data_dir`.
#[must_use]
pub fn unit_of(data_dir: &Path) -> Option<String> {
    find(Path::new(ADMIN_UNITS), data_dir)
}

/// Keeps the agent from starting a member that has a plain unit.
pub(crate) fn check_is_managed(data_dir: &Path) -> Result<(), StartError> {
    unit_of(data_dir).map_or(Ok(()), |unit| Err(StartError::Ejected { unit }))
}

fn find(units: &Path, data_dir: &Path) -> Option<String> {
    let mark = mark(data_dir);
    let items = fs::read_dir(units).ok()?.flatten().filter(|item| !item.path().is_symlink());
    items.filter_map(|item| item.file_name().into_string().ok()).find(|name| {
        name.contains("etcd")
            && name.ends_with(".service")
            && disk::read_small_text(units.join(name))
                .is_ok_and(|text| text.lines().any(|line| line == mark))
    })
}

/// Names a node's unit: as before its adoption, or `etcd.service` if it is the host's only node, or
/// else after the node. `None` if those names belong to other installations.
#[must_use]
pub fn choose_name(state_dir: &Path, node: &str, is_alone: bool) -> Option<String> {
    let notes = replaced::all(state_dir).into_iter().filter(|(_, note)| note.node == node);
    let adopted = notes.filter_map(|(file, _)| unit::name(&file).map(str::to_owned));
    let usual = is_alone.then(|| NODES.to_owned());
    adopted.chain(usual).chain([format!("etcd-{node}.service")]).find(|name| {
        let file = unit::paths(name, "").into_iter().find(|file| file.exists());
        name.contains("etcd")
            && Service::of_unit(name).is_none()
            && !file.is_some_and(|file| is_foreign_service_file(&file))
    })
}

/// Installs and enables the unit, without starting it. Can be repeated.
pub fn install(
    disk: &dyn Disk,
    state_dir: &Path,
    node: &str,
    name: &str,
    text: &str,
) -> io::Result<()> {
    keep_adopted_settings(disk, state_dir, node, name)?;
    // `systemctl enable` needs the unit, which must not exist before it is enabled.
    let [file, wanted] =
        [name, "multi-user.target.wants"].map(|it| Path::new(ADMIN_UNITS).join(it));
    let draft = wanted.join(".ejecting");
    fs::create_dir_all(&wanted)?;
    if draft.is_symlink() {
        fs::remove_file(&draft)?;
    }
    symlink(&file, &draft)?;
    disk.rename(&draft, &wanted.join(name))?;
    write(disk, &file, text)?;
    unit::systemctl(&["daemon-reload"]).map(drop)
}

/// Moves the settings that an adoption kept into drop-ins that `uninstall` does not delete.
fn keep_adopted_settings(
    disk: &dyn Disk,
    state_dir: &Path,
    node: &str,
    name: &str,
) -> io::Result<()> {
    let own = unit::drop_in(name, "adopted.conf");
    let mut kept: Vec<(PathBuf, String)> = Vec::new();
    for (file, note) in replaced::all(state_dir) {
        if note.node != node || !replaced::is_own(&file) {
            continue;
        }
        if file == own {
            kept.push((unit::drop_in(name, "dependencies.conf"), disk::read_small_text(&file)?));
        } else if note.before == Before::Nothing && file.ends_with(format!("adopted-{name}.conf")) {
            kept.push((unit::drop_in(name, "resources.conf"), disk::read_small_text(&file)?));
        } else if file.parent() == own.parent() {
            write(disk, &file, "# Overrides a drop-in of an earlier unit with this name.\n")?;
        }
    }
    for (file, text) in kept {
        write(disk, &file.with_extension("ejected.conf"), &without_agent(&text))?;
    }
    if replaced::is_own(&own) { disk.remove_file(&own) } else { Ok(()) }
}

/// A drop-in of an adoption without its header and its wait for the agent.
fn without_agent(text: &str) -> String {
    let dropped = ["#", "ExecStartPost=", "Restart", "TimeoutStartSec="];
    let lines = text.lines().filter(|line| !dropped.iter().any(|start| line.starts_with(start)));
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn write(disk: &dyn Disk, file: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(file.parent().ok_or(ErrorKind::InvalidInput)?)?;
    disk::replace(disk, file, text.as_bytes())?;
    fs::set_permissions(file, Permissions::from_mode(0o644))
}

/// Whether `pid` is the unit's main process.
pub fn runs(name: &str, pid: i32) -> io::Result<bool> {
    let shown = unit::systemctl(&["show", "--property", "MainPID", name])?;
    Ok(shown.trim() == format!("MainPID={pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_unit_is_found_by_its_data_and_is_not_the_managers() {
        let dir = tempfile::tempdir().unwrap();
        let launch = Launch { binary: "/opt/etcd".into(), user: None, environment: [].into() };
        let paths = DataPaths { data_dir: "/var/lib/etcd-manager/n10".into(), wal_dir: None };
        let text = unit_text(&launch, &paths, Path::new("/etc/etcd/prod/n10.env"));
        assert!(!crate::is_own_service_file(&text));
        write(&disk::RealDisk, &dir.path().join("etcd.service.saved"), &text).unwrap();
        assert_eq!(find(dir.path(), &paths.data_dir), None);
        write(&disk::RealDisk, &dir.path().join(NODES), &text).unwrap();
        assert_eq!(find(dir.path(), &paths.data_dir).as_deref(), Some(NODES));
        assert_eq!(find(dir.path(), Path::new("/var/lib/etcd-manager/n1")), None);
    }

    #[test]
    fn adopted_settings_no_longer_need_the_manager() {
        let original = "[Unit]\nAfter=disk.mount\n[Service]\nType=notify\n".to_owned();
        let settings =
            crate::boot::settings::UnitSettings::parse(NODES, &[("/u".into(), original)]);
        let adopted = settings.for_nodes(Path::new("/usr/bin/etcd-manager")).unwrap();
        assert_eq!(without_agent(&adopted), "[Unit]\nAfter=disk.mount\n[Service]\n");
    }
}
