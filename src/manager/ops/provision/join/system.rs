//! Prepares a joining host's operating system: the nodes' user, the directories and the service.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use disk::Disk;
use supervise::{
    child::{self, Account},
    dirs::make_private,
};

use super::config;
use crate::{
    environment::CONFIG_DIR,
    outcome::{Failure, REFUSED},
};

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The path of the program in the embedded units and script.
const PACKAGED: &str = "/usr/bin/etcd-manager";
const AGENT_UNIT: &str = "etcd-manager.service";
const NODES_UNIT: &str = "etcd.service";
/// The nodes' unit on a host where another installation has [`NODES_UNIT`].
const FALLBACK_UNIT: &str = "etcd-nodes.service";
const AGENT_UNITS: [(&str, &str); 2] = [
    (AGENT_UNIT, include_str!("../../../../../systemd/etcd-manager.service")),
    ("etcd-manager@.service", include_str!("../../../../../systemd/etcd-manager@.service")),
];
const NODES_UNIT_TEXT: &str = include_str!("../../../../../systemd/etcd.service");
/// systemd's unit directories, in order of precedence.
const UNIT_DIRS: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
const SCRIPT: &str = "/etc/init.d/etcd";
/// The service's environment files, in the order in which it reads them.
const SETTINGS: [&str; 3] =
    ["/etc/default/etcd", "/etc/sysconfig/etcd", "/etc/etcd-manager/service.conf"];

/// Adds the operation and the path to an I/O error.
pub fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure + use<> {
    let what = format!("cannot {verb} {}", path.display());
    move |error| {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let advice = if is_denied { "; run `etcd-manager join` as root" } else { "" };
        Failure::failed(format!("{what}: {error}{advice}"))
    }
}

/// Reads a text file. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, Failure> {
    match disk::read_small_text(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(cannot("read", path)),
    }
}

/// Writes a file atomically. An existing one keeps its owner and mode, and a new one gets `mode`.
pub(crate) fn write(disk: &dyn Disk, path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    write_bytes(disk, path, text.as_bytes(), mode)
}

pub(super) fn write_bytes(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
    mode: u32,
) -> Result<(), Failure> {
    let written = || {
        if let Some(dir) = path.parent().filter(|dir| !dir.exists()) {
            make_private(disk, dir)?;
            fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        }
        let (target, before) = (path.canonicalize(), fs::metadata(path).ok());
        let target = target.unwrap_or_else(|_| path.to_owned());
        let draft = target.with_extension("joining");
        disk::replace(disk, &draft, bytes)?;
        if before.is_some() {
            disk.chown_like(&draft, &target)?;
        }
        let mode = before.map_or(mode, |before| before.mode() & 0o7777);
        fs::set_permissions(&draft, Permissions::from_mode(mode))?;
        disk.rename(&draft, &target)
    };
    written().map_err(cannot("write", path))
}

pub(crate) fn find(program: &str) -> Option<PathBuf> {
    PATH.split(':').map(|dir| Path::new(dir).join(program)).find(|path| path.exists())
}

/// Runs a system program with a fixed environment.
pub(crate) fn run(command: &[&str]) -> Result<(), Failure> {
    let words = command.iter().map(|&word| word.to_owned());
    // With an init script, systemctl would otherwise need chkconfig, which is optional on RHEL 9.
    let variables = [format!("PATH={PATH}"), "SYSTEMCTL_SKIP_SYSV=1".to_owned()];
    let arguments: Vec<String> = variables.into_iter().chain(words).collect();
    child::tool(Path::new("/usr/bin/env"), &arguments)
        .map(drop)
        .map_err(|error| Failure::failed(format!("`{}` failed: {error}", command.join(" "))))
}

/// Looks up the nodes' user, and creates it as a system user if it does not exist.
pub(super) fn ensure_user(name: &str) -> Result<Account, Failure> {
    if let Ok(account) = Account::find(name) {
        return Ok(account);
    }
    let shell = find("nologin").unwrap_or_else(|| "/bin/false".into());
    let shell = shell.to_string_lossy();
    let has_group = nix::unistd::Group::from_name(name).is_ok_and(|group| group.is_some());
    let group = if has_group { format!("--gid={name}") } else { "--user-group".to_owned() };
    let home = "--home-dir=/var/lib/etcd-manager";
    run(&["useradd", "--system", "-M", home, "--shell", &shell, &group, "--", name]).map_err(
        |failure| {
            let advice = "Create it yourself, or run `etcd-manager join` as root";
            Failure::failed(format!("cannot create the user {name}: {}. {advice}", failure.text))
        },
    )?;
    Ok(Account::find(name)?)
}

/// Creates the host's certificate directory, and lets the nodes' user pass through the package's
/// directory above it. The agent sets the owners and modes within the PKI directory.
pub(super) fn make_certificate_dir(
    disk: &dyn Disk,
    dir: &Path,
    account: Option<&Account>,
) -> Result<(), Failure> {
    make_private(disk, dir).map_err(cannot("create", dir))?;
    let Some(account) = account.filter(|account| !account.uid.is_root()) else { return Ok(()) };
    let open = || {
        let mode = fs::metadata(CONFIG_DIR)?.mode() & 0o7777;
        if mode & 0o001 == 0 {
            chown(CONFIG_DIR, None, Some(account.gid.as_raw()))?;
            fs::set_permissions(CONFIG_DIR, Permissions::from_mode(mode | 0o010))?;
        }
        Ok(())
    };
    if !dir.starts_with(CONFIG_DIR) {
        return Ok(());
    }
    open().map_err(cannot("change the group of", Path::new(CONFIG_DIR)))
}

/// The init system of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    /// `etcd.service` is left alone if it belongs to another etcd installation.
    Systemd {
        owns_nodes_unit: bool,
    },
    Sysvinit,
}

fn unit_file(unit: &str) -> Option<PathBuf> {
    UNIT_DIRS.iter().map(|dir| Path::new(dir).join(unit)).find(|path| path.exists())
}

/// Fails if a path cannot be written into a unit or a shell script as it is.
pub(super) fn plain(path: &Path) -> Result<&str, Failure> {
    let is_plain = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c));
    path.to_str().filter(is_plain).ok_or_else(|| {
        let text = format!(
            "the service cannot use the path {}; choose one without spaces or special characters",
            path.display()
        );
        Failure::new(REFUSED, text)
    })
}

impl Service {
    /// Detects the init system, and checks that the service can be set up. Changes nothing.
    pub(super) fn detect(config: &Path) -> Result<Self, Failure> {
        if !nix::unistd::Uid::effective().is_root() {
            let text = "`join` sets up a service, so it must run as root; use sudo";
            return Err(Failure::new(REFUSED, text));
        }
        plain(config)?;
        if Path::new("/run/systemd/system").is_dir() {
            let file = unit_file(NODES_UNIT).unwrap_or_else(|| SCRIPT.into());
            return Ok(Self::Systemd { owns_nodes_unit: !host::is_foreign_service_file(&file) });
        }
        if host::is_foreign_service_file(Path::new(SCRIPT)) {
            let text = format!(
                "{SCRIPT} belongs to another etcd installation. Remove it, or pass --no-start and \
                 run `etcd-manager agent --config {}` from your own service",
                config.display()
            );
            return Err(Failure::new(REFUSED, text));
        }
        Ok(Self::Sysvinit)
    }

    /// The agent's unit or the init script, if it exists.
    pub(super) fn installed(self) -> Option<PathBuf> {
        match self {
            Self::Systemd { .. } => unit_file(AGENT_UNIT),
            Self::Sysvinit => Path::new(SCRIPT).exists().then(|| SCRIPT.into()),
        }
    }

    /// The files that `join` may have written, with the agent's first.
    pub(super) fn files(self) -> Vec<PathBuf> {
        if self == Self::Sysvinit {
            return vec![SCRIPT.into()];
        }
        let units =
            AGENT_UNITS.into_iter().map(|(unit, _)| unit).chain([NODES_UNIT, FALLBACK_UNIT]);
        units.map(|unit| Path::new(UNIT_DIRS[0]).join(unit)).collect()
    }

    /// Installs the service if it is missing, enables it and starts it. With `restart`, a running
    /// agent is replaced; its nodes keep running.
    pub(super) fn start(
        self,
        restart: bool,
        program: &str,
        disk: &dyn Disk,
    ) -> Result<(), Failure> {
        let install = |path: &Path, text: &str, mode| {
            let text = text.replace(PACKAGED, program);
            write(disk, path, &text, mode)
        };
        let action = if restart { "restart" } else { "start" };
        let Self::Systemd { owns_nodes_unit } = self else {
            if !Path::new(SCRIPT).exists() {
                install(Path::new(SCRIPT), include_str!("../../../../../sysvinit/etcd"), 0o755)?;
            }
            if find("update-rc.d").is_some() {
                run(&["update-rc.d", "etcd", "defaults"])?;
            } else if find("chkconfig").is_some() {
                run(&["chkconfig", "--add", "etcd"])?;
            }
            return run(&[SCRIPT, action]);
        };
        let nodes = (if owns_nodes_unit { NODES_UNIT } else { FALLBACK_UNIT }, NODES_UNIT_TEXT);
        let units = AGENT_UNITS.into_iter().chain([nodes]);
        for (unit, text) in units.filter(|(unit, _)| unit_file(unit).is_none()) {
            install(&Path::new(UNIT_DIRS[0]).join(unit), text, 0o644)?;
        }
        run(&["systemctl", "daemon-reload"])?;
        run(&["systemctl", "--quiet", "enable", AGENT_UNIT])?;
        // The fallback is not enabled, so that it falls out of use after an adoption.
        if owns_nodes_unit {
            run(&["systemctl", "--quiet", "enable", NODES_UNIT])?;
        }
        // The agent's unit starts that of the nodes.
        run(&["systemctl", action, AGENT_UNIT])
    }

    /// Warnings about another installation that has the service name.
    pub(super) fn warnings(self) -> Vec<String> {
        let Self::Systemd { owns_nodes_unit: false } = self else { return Vec::new() };
        let renamed = format!(
            "{NODES_UNIT} is masked or belongs to another installation, so use `service etcd-nodes` \
             to start and stop this host's nodes"
        );
        let enabled = host::other_etcd::enabled_service().map(|hazard| hazard.to_string());
        enabled.into_iter().chain([renamed]).collect()
    }

    /// Where to read the agent's log.
    pub(super) const fn log(self) -> &'static str {
        match self {
            Self::Systemd { .. } => "`journalctl -u etcd-manager`",
            Self::Sysvinit => "/var/log/etcd-manager.log",
        }
    }
}

/// Makes the service start the agent with `config`. Returns whether that needed a change.
pub(super) fn select_config(disk: &dyn Disk, config: &Path) -> Result<bool, Failure> {
    let mut texts = Vec::new();
    for file in SETTINGS {
        let text = read(Path::new(file))?.unwrap_or_default();
        // Another etcd's flags must be overridden, and not carried over to the agent.
        let has_foreign_flags = file != SETTINGS[2]
            && !host::is_own_options_file(&text)
            && text.lines().any(|line| line.trim().starts_with("DAEMON_ARGS="));
        texts.push(if has_foreign_flags { "DAEMON_ARGS=".to_owned() } else { text });
    }
    let is_default = config.parent() == Some(Path::new(CONFIG_DIR));
    let Some(line) = config::daemon_args(&texts.join("\n"), plain(config)?, is_default) else {
        return Ok(false);
    };
    let own = &texts[2];
    let gap = if own.is_empty() || own.ends_with('\n') { "" } else { "\n" };
    let text = format!("{own}{gap}# Added by `etcd-manager join`.\n{line}");
    write(disk, Path::new(SETTINGS[2]), &text, 0o644).map(|()| true)
}
