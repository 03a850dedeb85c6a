//! Reads backup files through an agent. Agents use it for each other, and the command line for all of them.

use std::{
    collections::BTreeMap,
    error::Error as _,
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
        mpsc,
    },
    time::Duration,
};

use backup::{
    DIGEST_VERSION, DeltaId, Digest, Inventory, ListedLocation, RemoteFiles, RevisionRange, Store,
    TimeSpan,
};
use bucket::{Refusal, StoreError};
use bytes::Bytes;
use disk::Disk;
use tokio::runtime::Handle;
use tonic::{Code, Response, Status, transport::Channel};
use wire::agentpb::{
    BackupDirectories, BackupLocation, DescribeDeltasRequest, DescribeDeltasResponse,
    ListBackupsRequest, ReadBackupFileRequest, StoreListing,
    agent_client::AgentClient,
    describe_deltas_request::{Range, Subject},
    describe_deltas_response::Span,
};

use crate::{backups::pace::Pace, cluster::AgentContext, group::connection};

/// The longest wait for one piece of a file, which shares the link with others.
const CALL_MAX: Duration = Duration::from_secs(180);
/// Reads that lose their connection are repeated this often in total, until one succeeds.
const RETRIES_MAX: u32 = 24;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// One location that an agent has listed. Its calls block, so they must not be made on the thread that drives the connection.
#[derive(Debug)]
pub struct AgentFiles {
    agent: AgentClient<Channel>,
    /// Drives the connection.
    runtime: Handle,
    /// The host whose agent reads the files.
    host: String,
    location: String,
    is_store: bool,
    /// For an agent that has no spec.
    directories: Option<BackupDirectories>,
    /// Cleared once `DescribeDeltas` has failed.
    describes: AtomicBool,
    pace: Arc<Pace>,
    /// The retries that are left. There are none before the first successful read.
    retries: Arc<AtomicU32>,
}

impl AgentFiles {
    /// A source that reads the location through this agent.
    ///
    /// # Errors
    /// The listing cannot be parsed.
    pub fn source(
        agent: AgentClient<Channel>,
        runtime: Handle,
        disk: Arc<dyn Disk>,
        listed: &BackupLocation,
        directories: Option<BackupDirectories>,
    ) -> Result<ListedLocation, serde_json::Error> {
        Self::paced(agent, runtime, disk, listed, directories, None)
    }

    /// Like [`Self::source`], for an agent. `rate` is a limit in bytes per second.
    pub(super) fn of_other_host(
        cluster: &AgentContext,
        agent: AgentClient<Channel>,
        listed: &BackupLocation,
        rate: Option<u64>,
    ) -> Result<ListedLocation, serde_json::Error> {
        let disk = cluster.host.settings.disk.clone();
        if let Some(network) = cluster.network() {
            let store = Store::through_agent(disk, &listed.location, network.files(listed));
            return Ok(ListedLocation {
                store,
                inventory: serde_json::from_str(&listed.inventory)?,
            });
        }
        Self::paced(agent, Handle::current(), disk, listed, None, rate)
    }

    fn paced(
        agent: AgentClient<Channel>,
        runtime: Handle,
        disk: Arc<dyn Disk>,
        listed: &BackupLocation,
        directories: Option<BackupDirectories>,
        rate: Option<u64>,
    ) -> Result<ListedLocation, serde_json::Error> {
        let BackupLocation { host, location, is_store, inventory } = listed.clone();
        let inventory = serde_json::from_str(&inventory)?;
        let (describes, pace) = (AtomicBool::new(!is_store), Arc::new(Pace::new(rate)));
        let files = Arc::new(Self {
            agent,
            runtime,
            host,
            location,
            is_store,
            directories,
            describes,
            pace,
            retries: Arc::default(),
        });
        Ok(ListedLocation { store: Store::through_agent(disk, &listed.location, files), inventory })
    }

    /// Errors are left to the download that follows.
    fn describe(&self, subject: Subject) -> Option<DescribeDeltasResponse> {
        if !self.describes.load(Ordering::Relaxed) {
            return None;
        }
        let request = DescribeDeltasRequest {
            host: self.host.clone(),
            location: self.location.clone(),
            directories: self.directories.clone(),
            subject: Some(subject),
        };
        let mut agent = self.agent.clone();
        let response = self.call(async move { agent.describe_deltas(request).await });
        response.inspect_err(|_| self.describes.store(false, Ordering::Relaxed)).ok()
    }

    fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.runtime.spawn(async move {
            // The receiver waits until it has an answer.
            drop(sender.send(tokio::time::timeout(CALL_MAX, call).await));
        });
        match receiver.recv() {
            Ok(Ok(Ok(answer))) => Ok(answer.into_inner()),
            Ok(Ok(Err(status))) => Err(match status.code() {
                Code::NotFound => StoreError::io(ErrorKind::NotFound, status.message()),
                Code::FailedPrecondition => Refusal::Denied.io(status.message()),
                _ => StoreError::io(ErrorKind::Other, connection::reason(&status)),
            }),
            _ => Err(StoreError::io(ErrorKind::TimedOut, format!("no answer within {CALL_MAX:?}"))),
        }
    }
}

impl RemoteFiles for AgentFiles {
    fn host(&self) -> Option<&str> {
        Some(&*self.host).filter(|host| !self.is_store && !host.is_empty())
    }

    fn is_object_store(&self) -> bool {
        self.is_store
    }

    fn list_deltas(&self) -> io::Result<BTreeMap<String, u64>> {
        let stores = if self.is_store { StoreListing::Fresh } else { StoreListing::Omitted };
        let request = ListBackupsRequest {
            host: Some(self.host.clone()),
            stores: stores.into(),
            directories: self.directories.clone(),
        };
        let mut agent = self.agent.clone();
        let listing = self.call(async move { agent.list_backups(request).await })?;
        let found = listing.locations.iter().find(|it| it.location == self.location);
        let found = found.ok_or_else(|| StoreError::io(ErrorKind::Other, "it is not listed"))?;
        let inventory: Inventory = serde_json::from_str(&found.inventory)?;
        Ok(inventory.deltas.into_iter().map(|(id, bytes)| (id.to_string(), bytes)).collect())
    }

    fn read(&self, name: &str, offset: u64, length: usize) -> io::Result<Bytes> {
        let (host, location) = (self.host.clone(), self.location.clone());
        let request = ReadBackupFileRequest {
            host,
            location,
            name: name.to_owned(),
            offset,
            length: length as u64,
            directories: self.directories.clone(),
        };
        let (mut agent, pace) = (self.agent.clone(), self.pace.clone());
        let retries = self.retries.clone();
        let read = self.call(async move {
            let may_retry = || {
                retries
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1))
                    .is_ok()
            };
            let response = loop {
                match agent.read_backup_file(request.clone()).await {
                    // A status from the agent has no source.
                    Err(status) if status.source().is_some() && may_retry() => {
                        tokio::time::sleep(RETRY_DELAY).await;
                        tracing::info!("resuming the copy of {} at byte {offset}", request.name);
                    }
                    response => break response?,
                }
            };
            retries.store(RETRIES_MAX, Ordering::Relaxed);
            pace.admit(response.get_ref().content.len()).await;
            Ok(response)
        });
        Ok(read?.content)
    }

    fn digest(&self, RevisionRange { epoch, after, until }: RevisionRange) -> Option<Digest> {
        let range = Range { version: DIGEST_VERSION, epoch, after, until };
        self.describe(Subject::DigestOf(range))?.digest[..].try_into().ok()
    }

    fn time_spans(&self, id: DeltaId) -> Option<Vec<TimeSpan>> {
        let times = self.describe(Subject::TimesOf(id.to_string()))?.times;
        let span =
            |Span { first, last, since_ms, at_ms }| TimeSpan { first, last, since_ms, at_ms };
        (!times.is_empty()).then(|| times.into_iter().map(span).collect())
    }
}
