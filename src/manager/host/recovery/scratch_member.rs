//! A temporary single-member cluster that verifies a snapshot by restoring and serving it. It
//! listens on a Unix socket in the state directory, which no client uses, and is deleted
//! afterwards. Used for recovery images and for backups. It is an `etcd-node`, or the stock etcd that
//! will run on the image.

pub(crate) mod backups;
mod server;
pub(crate) mod stock;

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd, unix::process::ExitStatusExt},
    path::{Path, PathBuf},
    process::Child,
    time::Duration,
};

use base::{limits::scan_time, v2::V2Keys};
use client::ClientError;
use control::recovery::Recovery;
use disk::{Disk, Open, RealDisk};
use nix::libc::SIGKILL;
use serde::Deserialize;
use spec::{Binary, DataPaths};
use supervise::child;
use tokio::{
    runtime::Builder,
    time::{Instant, timeout},
};
use tonic::{Code, Status};
use verdict::{KeysHash, StoreFacts};
use wire::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};

use self::{server::Server, stock::StockEtcd};
use crate::{
    error::BoxError,
    host::{Host, preparation::Cancellation},
    recovery::watched_tool::{self, RECOVERY_RESERVE},
    storage::{scratch::clear_member, v2_keys::v2_keys_in},
};

/// Startup timeout, in addition to the time to read the database.
const SERVES_MAX: Duration = Duration::from_secs(240);
/// Request timeout.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Timeout for requests that scan all keys, in addition to the time to read the database.
const HASH_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A placeholder that is never dialled, because the member has no peers.
const PEER_URL: &str = "http://127.0.0.1:1";
/// With port 0, `etcd-node` opens no peer port.
const NO_PEER_PORT: &str = "--listen-peer-urls=http://127.0.0.1:0";
const NAME: &str = "--name=verify";
pub(crate) const DISCARD_V2_KEYS: &str = "--discard-v2-keys";
const KEY: &[u8] = b"etcd-manager/recovery";

/// The paths of a temporary member.
#[derive(Debug)]
pub(crate) struct ScratchMember {
    program: PathBuf,
    /// `None` runs `program` as the agent's user, on `socket`.
    server: Option<Server>,
    discards_v2_keys: bool,
    /// Whether authentication is turned off, so that the keys can be read without credentials.
    disables_auth: bool,
    /// Further flags of `etcd-node restore`.
    restore_flags: Vec<String>,
    /// The disk space that its restore must leave free.
    reserve: u64,
    cancellation: Cancellation,
    data_dir: PathBuf,
    socket: PathBuf,
    log: PathBuf,
}

/// The content of a test-restored backup, for comparison with the cluster's.
#[derive(Debug)]
pub struct Restored {
    pub store: StoreFacts,
    /// The key count and hash at the requested revision. An error if, for example, the member
    /// does not answer in time.
    pub keys: Result<(u64, KeysHash), ClientError>,
    /// The API v2 keys in the member's files before it started, so none has expired.
    pub v2: V2Keys,
}

impl ScratchMember {
    /// The member takes exclusive use of `data_dir`. `name` distinguishes its socket and log from
    /// those of others.
    pub(crate) fn new(host: &Host, data_dir: PathBuf, name: &str) -> Self {
        let state_dir = &host.settings.state_dir;
        Self {
            program: Binary::InTree.resolve(&host.settings.manager),
            server: None,
            discards_v2_keys: abandons_v2_keys(host),
            disables_auth: false,
            restore_flags: Vec::new(),
            reserve: RECOVERY_RESERVE,
            cancellation: Cancellation::default(),
            data_dir,
            socket: state_dir.join(format!("{name}.sock")),
            log: state_dir.join(format!("{name}.log")),
        }
    }

    /// Makes stock etcd serve the snapshot, if there is one.
    pub(crate) fn run_by(self, stock: Option<StockEtcd>) -> Self {
        Self { server: stock.map(StockEtcd::into_server), ..self }
    }

    /// Prepares the test of a recovery image. It shares the import of this host's new members, and
    /// leaves the disk to them. A backup's test syncs instead, so that a large write-back does not
    /// stall the running node.
    pub(crate) fn in_recovery(self, cache_flag: Option<String>) -> Self {
        let restore_flags = cache_flag.into_iter().chain(["--unsafe-no-fsync".to_owned()]);
        Self { restore_flags: restore_flags.collect(), ..self }
    }

    /// Prepares the test of an image next to a running node.
    pub(crate) fn in_preparation(
        self,
        cache_flag: Option<String>,
        cancellation: &Cancellation,
    ) -> Self {
        Self {
            restore_flags: Vec::from_iter(cache_flag),
            cancellation: cancellation.clone(),
            ..self
        }
    }

    /// The working directory of a [`Server`]. It holds the data and the sockets.
    fn server_home(&self) -> PathBuf {
        self.data_dir.join(server::HOME)
    }

    /// The directory that the snapshot is restored into.
    fn restored_dir(&self) -> PathBuf {
        match self.server {
            Some(_) => self.server_home().join(server::DATA_DIR),
            None => self.data_dir.clone(),
        }
    }

    /// Restores the snapshot, tests a write and a read, calls `ask` with the member's socket, and
    /// removes the member.
    ///
    /// # Errors
    /// The snapshot cannot be restored, or the member does not serve.
    pub(crate) fn carry_out<T>(
        &self,
        snapshot: &Path,
        ask: impl AsyncFnOnce(&Path) -> T,
    ) -> io::Result<(StoreFacts, V2Keys, T)> {
        /// The fields needed from the inspection.
        #[derive(Deserialize)]
        struct Inspected {
            backend: StoreFacts,
        }
        self.with_data_dir(snapshot, || {
            let known = child::inspect(&self.program, &self.restored_dir(), None)?;
            let known: Inspected = serde_json::from_slice(&known)?;
            let paths = DataPaths { data_dir: self.restored_dir(), wal_dir: None };
            let v2 = v2_keys_in(&self.program, &paths, None)?;
            Ok((known.backend, v2, self.start_and_ask(snapshot, ask)?))
        })
    }

    /// Like [`Self::carry_out`], but skips the pass over the database that collects [`StoreFacts`].
    pub(crate) fn verify(&self, snapshot: &Path) -> io::Result<()> {
        self.with_data_dir(snapshot, || self.start_and_ask(snapshot, async |_| ()))
    }

    /// Restores the snapshot, runs `work`, and removes the data directory.
    fn with_data_dir<T>(
        &self,
        snapshot: &Path,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        clear_member(&self.data_dir)?;
        let mut restore = vec![
            "restore".to_owned(),
            NAME.to_owned(),
            format!("--data-dir={}", self.restored_dir().display()),
            format!("--initial-cluster=verify={PEER_URL}"),
            format!("--initial-advertise-peer-urls={PEER_URL}"),
            snapshot.display().to_string(),
        ];
        restore.extend(self.server.as_ref().and_then(Server::restore_flag));
        restore.extend_from_slice(&self.restore_flags);
        restore.push("--clear-alarms".to_owned());
        restore.extend(self.discards_v2_keys.then(|| DISCARD_V2_KEYS.to_owned()));
        restore.extend(self.disables_auth.then(|| "--disable-auth".to_owned()));
        let result = watched_tool::run(
            &self.program,
            &restore,
            &self.data_dir,
            self.reserve,
            &self.cancellation,
        )
        .and_then(|_| work());
        clear_member(&self.data_dir).and(result)
    }

    fn spawn(&self) -> io::Result<Child> {
        let mut serve = vec![
            NAME.to_owned(),
            format!("--advertise-client-urls={PEER_URL}"),
            "--quota-backend-bytes=-1".to_owned(),
        ];
        if let Some(server) = &self.server {
            return server.spawn(&self.data_dir, &serve, &self.log);
        }
        serve.extend([
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls=unix://{}", self.socket.display()),
            NO_PEER_PORT.to_owned(),
            "--unsafe-no-fsync".to_owned(),
        ]);
        child::spawn_tool(&self.program, &serve, &self.log)
    }

    fn start_and_ask<T>(
        &self,
        snapshot: &Path,
        ask: impl AsyncFnOnce(&Path) -> T,
    ) -> io::Result<T> {
        let limit = SERVES_MAX + time_to_read(snapshot)?;
        // The full path of a server's socket may exceed the limit for socket addresses.
        let home = self.server.as_ref().map(|_| File::open(self.server_home())).transpose()?;
        let socket = home.as_ref().map_or_else(
            || self.socket.clone(),
            |home| format!("/proc/self/fd/{}/{}", home.as_raw_fd(), server::SOCKET).into(),
        );
        let log = self.log.display();
        let program = self.server.as_ref().map_or(&self.program, |it| &it.binary).display();
        // An exiting agent does not wait for this thread, and its runtime's timers would then panic.
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let mut node = self.spawn().map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot run {program} with the log {log}: {error}"),
            )
        })?;
        let answer = runtime.block_on(async {
            Self::serves(&mut node, &socket, limit).await?;
            Ok::<_, io::Error>(ask(&socket).await)
        });
        // `kill` fails only if the process has already exited.
        node.kill().unwrap_or_default();
        node.wait()?;
        let text = |why| {
            format!(
                "the test member restored from the snapshot does not serve requests: {why}; see {log}"
            )
        };
        let answer =
            answer.map_err(|error| io::Error::new(error.kind(), text(error.to_string())))?;
        if self.server.is_none() {
            RealDisk.remove_file(&self.socket)?;
        }
        RealDisk.remove_file(&self.log)?;
        Ok(answer)
    }

    /// Waits until the member serves. Failures that a slow or small machine may have caused are
    /// `TimedOut` or `Interrupted`.
    async fn serves(node: &mut Child, socket: &Path, limit: Duration) -> io::Result<()> {
        let started = Instant::now();
        loop {
            let answer = timeout(ANSWER_MAX, write_and_read(socket)).await;
            let answer = answer.unwrap_or_else(|_elapsed| Err("no response".into()));
            let Err(reason) = answer else { return Ok(()) };
            if let Some(status) = node.try_wait()? {
                let killed = status.signal() == Some(SIGKILL);
                let kind = if killed { io::ErrorKind::Interrupted } else { io::ErrorKind::Other };
                return Err(io::Error::new(kind, format!("the process exited: {status}")));
            }
            if started.elapsed() > limit {
                let text = format!("no response within {limit:?}: {reason}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether a recovery from a log is in progress while the spec abandons the keys of API v2 for an
/// upgrade to 3.6. A restore never drops them for that reason.
pub(crate) fn abandons_v2_keys(host: &Host) -> bool {
    let state = host.control.state();
    let choice = state.recovery.as_ref().and_then(Recovery::choice);
    let Ok(Some(spec)) = host.spec() else { return false };
    let mut stages = spec.nodes.iter().filter_map(|node| node.flags.get("v2-deprecation"));
    choice.is_some_and(|choice| !choice.is_of_snapshot())
        && stages.any(|stage| stage == "write-only-skip-check")
}

fn time_to_read(snapshot: &Path) -> io::Result<Duration> {
    Ok(scan_time(RealDisk.open(snapshot, Open::Read)?.len()?))
}

async fn write_and_read(socket: &Path) -> Result<(), BoxError> {
    let channel = client::on_socket(socket.to_owned()).await?;
    let mut keys = KvClient::new(channel);
    let put = PutRequest { key: KEY.into(), value: KEY.into(), ..PutRequest::default() };
    answered(keys.put(put).await)?;
    let range = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
    answered(keys.range(range).await)
}

/// Authentication and quota errors count as success: they show that the member serves as the
/// original did.
fn answered<T>(answer: Result<T, Status>) -> Result<(), BoxError> {
    match answer {
        Ok(_) => Ok(()),
        Err(status) => match status.code() {
            Code::InvalidArgument
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::ResourceExhausted => Ok(()),
            _ => Err(status.message().into()),
        },
    }
}
