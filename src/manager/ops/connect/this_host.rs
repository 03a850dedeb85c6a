//! The agent of a packaged installation on this machine (docs/hosts/packages.md).

use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use agent::SOCKET;
use spec::{
    AGENT_PORT,
    agent_file::{self, AgentFile},
};

use super::dial::file_denial;
use crate::connect::options::TlsOptions;

const AGENT_FILE: &str = "/etc/etcd-manager/agent.toml";
/// The spec of a service that runs a whole cluster on this machine.
const SPEC_FILE: &str = "/etc/etcd-manager/cluster.toml";
const STATE_ROOT: &str = "/var/lib/etcd-manager";
const PID_FILE: &str = "/var/run/etcd-manager.pid";

/// This host's `agent.toml`, if it is valid. The package installs one that lacks `host`.
pub(super) fn agent_file() -> Option<AgentFile> {
    agent_file::load(Path::new(AGENT_FILE)).ok().map(|(file, _)| file)
}

/// The socket of this host's agent, or `None` if this machine is not set up to run one. The error
/// is a message about missing permissions.
pub fn socket() -> Option<Result<PathBuf, String>> {
    if let Some(file) = agent_file() {
        return Some(Ok(file.state_dir.join(SOCKET)));
    }
    if let Some(denial) = denial() {
        return has_run_an_agent().then_some(Err(denial));
    }
    // An error in a file must not hide a running agent.
    let dirs = [agent_file::state_dir(AGENT_FILE.as_ref()), spec::state_dir(SPEC_FILE.as_ref())];
    let sockets = || dirs.iter().flatten().map(|dir| dir.join(SOCKET));
    let running = sockets().find(|socket| socket.exists());
    // The package's own state directory is private even where no agent was set up.
    let hidden = || Some(dirs[1].as_ref().ok()?.join(SOCKET)).filter(|it| it.try_exists().is_err());
    running.or_else(hidden).map(Ok)
}

/// Tells a host from a workstation that only has the package, for a user who may not read
/// `agent.toml`. The package creates its state directory empty and readable.
fn has_run_an_agent() -> bool {
    let has_state = match fs::read_dir(STATE_ROOT) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    has_state || Path::new(PID_FILE).exists()
}

/// The error message if this user may not read `agent.toml`.
pub(super) fn denial() -> Option<String> {
    file_denial(Path::new(AGENT_FILE))
}

/// The port of this host's packaged agent, or the default port.
pub fn agent_port() -> u16 {
    agent_file().map_or(AGENT_PORT, |file| file.listen.port())
}

/// The agent's own certificate, if this user may read its key. The other agents of its group
/// accept it.
pub(super) fn credentials(file: AgentFile) -> Option<TlsOptions> {
    let tls = file.tls.filter(|tls| File::open(&tls.key).is_ok())?;
    let (cert, key, cacert) = (Some(tls.certificate), Some(tls.key), Some(tls.trusted));
    Some(TlsOptions { cert, key, cacert, context: None })
}
