//! Shares one SSH connection to each host among a command's scripts and tunnels, because firewalls
//! limit the rate of connections and a login may prompt. The first `ssh` leaves a control master.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    process::Stdio,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use tokio::{process::Command, sync::OnceCell, time::timeout};

use super::openssh;

/// The idle time bounds the life of a master whose command was killed.
const MASTER: [&str; 4] = ["-o", "ControlMaster=auto", "-o", "ControlPersist=300"];
/// The configuration may run commands, with `Match exec`.
const CONFIG_MAX: Duration = Duration::from_secs(5);
const SOCKET: &str = "socket";

static CONNECTIONS: Mutex<Vec<Arc<Connection>>> = Mutex::new(Vec::new());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// The user's configuration decides.
    Unchanged,
    /// A master at the user's `ControlPath`, where one may already be logged in.
    ConfiguredSocket,
    /// The user starts the masters at their `ControlPath` by hand, so none may be left there.
    ManualMaster,
    PrivateSocket,
}

/// Decides from the standard output and standard error of `ssh -v -G`.
fn sharing(config: &str, log: &str) -> Sharing {
    let pairs = config.lines().filter_map(|line| line.split_once(' '));
    let values: BTreeMap<&str, &str> = pairs.collect();
    let has = |key: &str| values.get(key).is_some_and(|it| !["no", "none", "false"].contains(it));
    // In these versions, a master or its proxy may keep the first command's standard error open.
    let is_old = log.contains("OpenSSH_6.") || log.contains("OpenSSH_7.");
    if is_old || values.is_empty() {
        Sharing::Unchanged
    } else if !has("controlpath") {
        Sharing::PrivateSocket
    } else if !has("controlmaster") {
        Sharing::ManualMaster
    } else if has("controlpersist") {
        Sharing::Unchanged
    } else {
        Sharing::ConfiguredSocket
    }
}

/// The connection of one user to one host.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    user: String,
    host: String,
    sharing: OnceCell<Sharing>,
    /// The directory of the private socket, or `None` if it cannot be created.
    dir: OnceLock<Option<PathBuf>>,
    /// Held while a tunnel opens. Tunnels that start together would each log in.
    pub(super) opening: tokio::sync::Mutex<()>,
}

impl Connection {
    pub(crate) fn of(user: &str, host: &str) -> Arc<Self> {
        let mut all = CONNECTIONS.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.iter().find(|it| it.user == user && it.host == host) {
            return Arc::clone(known);
        }
        let new = Arc::new(Self { user: user.into(), host: host.into(), ..Self::default() });
        all.push(Arc::clone(&new));
        new
    }

    /// An `ssh` that uses this connection, and opens it if necessary. It has no destination yet.
    pub(crate) async fn command(&self, may_prompt: bool) -> Command {
        let sharing = *self.sharing.get_or_init(|| Box::pin(self.read_config())).await;
        let mut command = openssh::command(&self.user, may_prompt);
        if sharing == Sharing::ConfiguredSocket {
            command.args(MASTER);
        } else if sharing == Sharing::PrivateSocket
            && let Some(dir) = self.dir.get_or_init(private_dir)
        {
            command.args(MASTER).arg("-S").arg(dir.join(SOCKET));
        }
        command
    }

    async fn read_config(&self) -> Sharing {
        let mut command = openssh::command(&self.user, false);
        command.args(["-v", "-G", "--", self.host.as_str()]).stdin(Stdio::null());
        let Ok(Ok(output)) = timeout(CONFIG_MAX, command.output()).await else {
            return Sharing::Unchanged;
        };
        let config = String::from_utf8_lossy(&output.stdout);
        let configured = sharing(&config, &String::from_utf8_lossy(&output.stderr));
        if configured == Sharing::ManualMaster && !self.has_master().await {
            return Sharing::PrivateSocket;
        }
        configured
    }

    /// Whether a master listens at the user's `ControlPath`.
    async fn has_master(&self) -> bool {
        let mut command = openssh::command(&self.user, false);
        command.args(["-O", "check", "--", self.host.as_str()]).stdin(Stdio::null());
        let result = timeout(CONFIG_MAX, command.output()).await;
        matches!(result, Ok(Ok(output)) if output.status.success())
    }
}

/// Not in `TMPDIR`, which may be too long for a socket's path.
fn private_dir() -> Option<PathBuf> {
    let dir = PathBuf::from(format!("/tmp/etcd-manager-ssh-{}", uuid::Uuid::new_v4().simple()));
    DirBuilder::new().mode(0o700).create(&dir).ok()?;
    Some(dir)
}

/// Closes the connections that only this process uses. Call it before the process exits.
pub fn close_all() {
    let all = std::mem::take(&mut *CONNECTIONS.lock().unwrap_or_else(PoisonError::into_inner));
    for dir in all.iter().filter_map(|it| it.dir.get()?.as_ref()) {
        let (socket, mut command) = (dir.join(SOCKET), Command::new("ssh"));
        command.args(["-F", "/dev/null", "-O", "exit", "-S"]).arg(&socket).args(["--", "unused"]);
        // The connection may have failed or expired.
        drop(command.as_std_mut().output());
        drop(fs::remove_file(socket));
        drop(fs::remove_dir(dir));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_control_path_is_kept() {
        let of = |config: &str| sharing(config, "OpenSSH_9.2p1");
        assert_eq!(of("controlmaster false\ncontrolpersist no"), Sharing::PrivateSocket);
        let own = "controlmaster auto\ncontrolpath /a b\ncontrolpersist";
        assert_eq!(of(&format!("{own} no")), Sharing::ConfiguredSocket);
        assert_eq!(of(&format!("{own} 600")), Sharing::Unchanged);
        let manual = "controlmaster false\ncontrolpath /a\ncontrolpersist 600";
        assert_eq!(of(manual), Sharing::ManualMaster);
        assert_eq!(of(""), Sharing::Unchanged);
        assert_eq!(sharing("controlmaster false", "OpenSSH_7.4p1"), Sharing::Unchanged);
    }
}
