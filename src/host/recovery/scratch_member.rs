//! A member that is made of a snapshot file for a moment, to see that it serves: behind a socket in the agent's folder, where no client
//! comes. A recovery verifies its image so before anything is opened, and a backup is verified so. Nothing else is ever made of it.

use std::{
    io,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Child,
    sync::Arc,
    time::Duration,
};

use base::Revision;
use client::{Client, ClientError, ClientOptions, KvHash};
use disk::{Disk, RealDisk};
use nix::libc::SIGKILL;
use serde::Deserialize;
use spec::Binary;
use supervise::child;
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};
use tonic::{Code, Status};
use wire::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};

use crate::{error::BoxError, host::Host, storage::scratch::clear_member};

/// How long it may take to start: with a million keys a few seconds.
const SERVES_MAX: Duration = Duration::from_secs(240);
/// Longest wait for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The same where all keys are looked at.
const HASH_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Nobody is there, and nobody is looked for: it is alone.
const PEER_URL: &str = "http://127.0.0.1:1";
const NAME: &str = "--name=verify";
const KEY: &[u8] = b"etcd-manager/recovery";

/// Where it is made.
#[derive(Debug)]
pub(crate) struct ScratchMember {
    program: PathBuf,
    data_dir: PathBuf,
    socket: PathBuf,
    log: PathBuf,
}

/// What its store holds before it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct StoreFacts {
    /// Revision of the key space.
    pub revision: i64,
    /// Versions of keys, deletions included.
    pub key_rows: u64,
    /// Leases.
    pub leases: u64,
}

/// What a member that was made of a backup has, to be compared with what the cluster had.
#[derive(Debug)]
pub struct Restored {
    /// What its store held before it started.
    pub store: StoreFacts,
    /// Number of keys and hash of the key space at the revision that was asked for; an error if the member does not tell who asks.
    pub keys: Result<(u64, KvHash), ClientError>,
}

impl ScratchMember {
    /// One in this folder, which is its own; `name` tells its socket and its log from those of others.
    pub(crate) fn new(host: &Host, data_dir: PathBuf, name: &str) -> Self {
        let state_dir = &host.settings.state_dir;
        Self {
            program: Binary::InTree.resolve(&host.settings.manager),
            data_dir,
            socket: state_dir.join(format!("{name}.sock")),
            log: state_dir.join(format!("{name}.log")),
        }
    }

    /// Builds it, writes and reads, has it asked by `ask`, which gets its socket, and removes it.
    ///
    /// # Errors
    /// The snapshot serves nobody, and why.
    pub(crate) fn carry_out<T>(
        &self,
        snapshot: &Path,
        runtime: &Handle,
        ask: impl AsyncFnOnce(&Path) -> T,
    ) -> io::Result<(StoreFacts, T)> {
        /// What is needed of an inspection.
        #[derive(Deserialize)]
        struct Inspected {
            backend: StoreFacts,
        }
        self.with_data_dir(snapshot, || {
            let known = child::inspect(&self.program, &self.data_dir, None)?;
            let known: Inspected = serde_json::from_slice(&known)?;
            Ok((known.backend, self.start_and_ask(runtime, ask)?))
        })
    }

    /// Builds it, writes and reads, and removes it. This saves the pass over the store that [`Self::carry_out`] needs for its counts.
    ///
    /// # Errors
    /// The snapshot cannot be restored, or the member does not serve.
    pub(crate) fn verify(&self, snapshot: &Path, runtime: &Handle) -> io::Result<()> {
        self.with_data_dir(snapshot, || self.start_and_ask(runtime, async |_| ()))
    }

    /// Restores the snapshot, runs `work`, and removes the data directory.
    fn with_data_dir<T>(
        &self,
        snapshot: &Path,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        clear_member(&self.data_dir)?;
        let restore = [
            "restore".to_owned(),
            NAME.to_owned(),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--initial-cluster=verify={PEER_URL}"),
            format!("--initial-advertise-peer-urls={PEER_URL}"),
            snapshot.display().to_string(),
        ];
        let result = child::tool(&self.program, &restore).and_then(|_| work());
        clear_member(&self.data_dir).and(result)
    }

    fn start_and_ask<T>(
        &self,
        runtime: &Handle,
        ask: impl AsyncFnOnce(&Path) -> T,
    ) -> io::Result<T> {
        let serve = [
            NAME.to_owned(),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls=unix://{}", self.socket.display()),
            format!("--advertise-client-urls={PEER_URL}"),
            "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
            "--quota-backend-bytes=-1".to_owned(),
            "--unsafe-no-fsync".to_owned(),
        ];
        let log = self.log.display();
        let mut node = child::spawn_tool(&self.program, &serve, &self.log)
            .map_err(|error| io::Error::new(error.kind(), format!("{log}: {error}")))?;
        let told = runtime.block_on(async {
            self.serves(&mut node).await?;
            Ok::<_, io::Error>(ask(&self.socket).await)
        });
        // It has ended if it cannot be killed.
        node.kill().unwrap_or_default();
        node.wait()?;
        let text = |why| format!("the copy does not serve: {why}; {log} has its last words");
        let told = told.map_err(|error| io::Error::new(error.kind(), text(error.to_string())))?;
        for left in [&self.socket, &self.log] {
            RealDisk.remove_file(left)?;
        }
        Ok(told)
    }

    /// What a slow or a small machine is to blame for is `TimedOut` or `Interrupted`.
    async fn serves(&self, node: &mut Child) -> io::Result<()> {
        let begun = Instant::now();
        loop {
            let answer = timeout(ANSWER_MAX, write_and_read(&self.socket)).await;
            let answer = answer.unwrap_or_else(|_elapsed| Err("no answer".into()));
            let Err(reason) = answer else { return Ok(()) };
            if let Some(status) = node.try_wait()? {
                let killed = status.signal() == Some(SIGKILL);
                let kind = if killed { io::ErrorKind::Interrupted } else { io::ErrorKind::Other };
                return Err(io::Error::new(kind, format!("its node ended: {status}")));
            }
            if begun.elapsed() > SERVES_MAX {
                let text = format!("no answer within {SERVES_MAX:?}: {reason}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Makes a member of a backup's snapshot in `folder`, and asks it for its keys at a revision. `compacted`: their hash goes by this
/// compaction.
///
/// # Errors
/// It does not serve, and why.
pub async fn try_backup(
    host: &Arc<Host>,
    snapshot: PathBuf,
    folder: PathBuf,
    revision: Revision,
    compacted: i64,
) -> io::Result<Restored> {
    let member = ScratchMember::new(host, folder, "backup");
    let (runtime, credential) = (Handle::current(), host.wanted.credential());
    let made = tokio::task::spawn_blocking(move || {
        member.carry_out(&snapshot, &runtime, async |socket: &Path| {
            let options = ClientOptions { request_timeout: HASH_MAX, ..ClientOptions::default() };
            let client = Client::on_socket(socket.to_owned(), options).await?;
            let client = client.with_credential(credential);
            let keys = client.count_keys(revision).await?;
            let hash = client.hash_kv(revision).await?;
            if hash.compact_revision >= compacted {
                return Ok((keys, hash));
            }
            client.compact(Revision::from(compacted), false).await?;
            Ok((keys, client.hash_kv(revision).await?))
        })
    });
    let (store, keys) = made.await.map_err(io::Error::other)??;
    Ok(Restored { store, keys })
}

async fn write_and_read(socket: &Path) -> Result<(), BoxError> {
    let channel = client::on_socket(socket.to_owned()).await?;
    let mut keys = KvClient::new(channel);
    let put = PutRequest { key: KEY.into(), value: KEY.into(), ..PutRequest::default() };
    answered(keys.put(put).await)?;
    let range = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
    answered(keys.range(range).await)
}

/// One that lets in users only, or that has an alarm for its space, says so: it serves as it did.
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
