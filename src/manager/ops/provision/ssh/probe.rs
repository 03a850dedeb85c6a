//! The checks that the internal `probe` command runs on a host. They leave nothing on it. Only a
//! request to uninstall or eject changes the host.
//!
//! A firewall that rejects connections looks like a port without a listener, so the probe listens
//! on the ports of the future agent and nodes while the other hosts connect to them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::join_all;
use host::FoundMember;
use serde::{Deserialize, Serialize};
use supervise::child::Account;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    environment::Environment,
    provision::{
        eject::on_host::{self, EjectRequest, MemberState},
        uninstall::{UninstallRequest, uninstall},
    },
};

/// Starts each answer, to separate it from the output of login scripts.
pub const PREFIX: &str = "etcd-manager-probe ";
const CONNECT_MAX: Duration = Duration::from_secs(4);
const SYNCS: usize = 15;
/// No further sync starts after this time.
const SYNCS_MAX: Duration = Duration::from_secs(3);

/// The checks to run. Fields are optional, so that another build can answer.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeRequest {
    /// Addresses to listen on until the probe exits.
    pub(super) listen: Vec<String>,
    pub connect: Vec<String>,
    /// Directories whose free space is measured. They need not exist.
    pub space: Vec<PathBuf>,
    /// Directories whose sync latency is measured. They need not exist.
    pub sync: Vec<PathBuf>,
    /// Files that must exist.
    pub files: Vec<PathBuf>,
    /// Those of `files` that the cluster stores with its CA.
    pub stored: Vec<PathBuf>,
    /// A user that must exist.
    pub user: Option<String>,
    /// Whether to list the running etcd members.
    pub(super) finds_members: bool,
    /// The CA file for members that name none.
    pub trusted: Option<PathBuf>,
    pub(super) uninstall: Option<UninstallRequest>,
    pub(super) eject: Option<EjectRequest>,
}

/// The results of a [`ProbeRequest`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeResponse {
    pub version: String,
    /// The newest control entry version that the program reads.
    pub(super) entry_version: u32,
    pub(super) unix_ms: u64,
    /// The error for each address.
    pub(super) cannot_listen: BTreeMap<String, String>,
    pub(super) cannot_connect: BTreeMap<String, String>,
    pub(super) free_bytes: BTreeMap<PathBuf, u64>,
    /// The median duration of a write and its sync.
    pub(super) sync_ms: BTreeMap<PathBuf, u64>,
    pub members: Vec<FoundMember>,
    /// Unusable directories, missing files and users, and processes that cannot be examined.
    pub errors: Vec<String>,
    /// The steps of an uninstallation, or the reason why it was refused or failed.
    pub(super) uninstalled: Option<Result<Vec<String>, String>>,
    /// The members after a step of an ejection, or the reason why it failed.
    pub(super) ejected: Option<Result<Vec<MemberState>, String>>,
}

pub async fn answer(
    request: &ProbeRequest,
    listeners: &mut Vec<TcpListener>,
    environment: &Environment,
) -> ProbeResponse {
    let mut answer = ProbeResponse {
        version: control::build_name().to_owned(),
        entry_version: control::ENTRY_VERSION,
        unix_ms: base::unix_ms(environment.clock.wall()),
        cannot_connect: connect(&request.connect).await,
        ..ProbeResponse::default()
    };
    if let Some(request) = &request.uninstall {
        let steps = Box::pin(uninstall(request, environment)).await;
        answer.uninstalled = Some(steps.map_err(|failure| failure.text));
    }
    if let Some(request) = &request.eject {
        let members = Box::pin(on_host::perform(request, environment)).await;
        answer.ejected = Some(members.map_err(|failure| failure.text));
    }
    if request.finds_members {
        let found =
            host::find_members(&*environment.disk, None, request.trusted.clone(), host::Scope::All);
        (answer.members, answer.errors) = Box::pin(found).await;
    }
    for address in &request.listen {
        match TcpListener::bind(address) {
            Ok(listener) => listeners.push(listener),
            Err(error) => drop(answer.cannot_listen.insert(address.clone(), error.to_string())),
        }
    }
    if request.listen.iter().any(|address| host::other_etcd::has_default_port(address)) {
        answer.errors.extend(host::other_etcd::enabled_service().map(|it| it.to_string()));
    }
    let mut measure = |dirs: &[PathBuf], of: &dyn Fn(&Path) -> io::Result<u64>| {
        let mut results = BTreeMap::new();
        for dir in dirs {
            match of(dir.ancestors().find(|path| path.exists()).unwrap_or(dir)) {
                Ok(value) => drop(results.insert(dir.clone(), value)),
                Err(error) => answer.errors.push(format!(
                    "cannot use {}: {error}. Fix the directory, or choose another in the spec",
                    dir.display()
                )),
            }
        }
        results
    };
    answer.free_bytes = measure(&request.space, &|dir| environment.disk.free_bytes(dir));
    answer.sync_ms = measure(&request.sync, &|dir| sync_ms(dir, environment));
    for file in request.files.iter().filter(|file| !file.exists()) {
        answer.errors.push(missing(file, &request.stored));
    }
    if let Some(Err(error)) = request.user.as_deref().map(Account::find) {
        answer.errors.push(format!("{error}. Create it, or change `user` in the spec"));
    }
    answer
}

fn missing(file: &Path, stored: &[PathBuf]) -> String {
    let advice = if stored.iter().any(|it| it == file) {
        "Pass `--offline-key FILE` to use a running cluster's copy, or pass `--copy FILE`"
    } else {
        "Pass `--copy FILE`, or copy it to the host"
    };
    format!("the spec names {}, which is missing. {advice}", file.display())
}

/// Connects to all addresses at once, and returns the error for each that fails.
pub(super) async fn connect(addresses: &[String]) -> BTreeMap<String, String> {
    let attempts = addresses.iter().map(|address| async move {
        let error = match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(connected) => connected.err()?.to_string(),
            Err(_elapsed) => format!("no answer within {CONNECT_MAX:?}"),
        };
        Some((address.clone(), error))
    });
    join_all(attempts).await.into_iter().flatten().collect()
}

/// Appends to a file that is unlinked at once.
fn sync_ms(dir: &Path, environment: &Environment) -> io::Result<u64> {
    let path = dir.join(format!(".etcd-manager-probe.{}", uuid::Uuid::new_v4()));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    let mut times: Vec<Duration> = Vec::new();
    while times.len() < SYNCS && times.iter().sum::<Duration>() < SYNCS_MAX {
        let start = environment.clock.now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        times.push(environment.clock.now().saturating_duration_since(start));
    }
    times.sort();
    Ok(base::millis(times[times.len() / 2]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offline_key_is_advised_only_for_stored_files() {
        let stored = [PathBuf::from("/backup.key")];
        assert!(missing(&stored[0], &stored).contains("--offline-key"));
        assert!(!missing(Path::new("/etcd"), &stored).contains("--offline-key"));
    }
}
