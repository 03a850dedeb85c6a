//! Reads backup files through an agent. Agents use it for each other, and the command line for all of them.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::{Arc, mpsc},
    time::Duration,
};

use backup::{Inventory, ListedLocation, RemoteFiles, Store};
use bucket::{Refusal, StoreError};
use bytes::Bytes;
use disk::Disk;
use tokio::runtime::Handle;
use tonic::{Code, Response, Status, transport::Channel};
use wire::agentpb::{
    BackupDirectories, BackupLocation, ListBackupsRequest, ReadBackupFileRequest, StoreListing,
    agent_client::AgentClient,
};

use crate::group::connection;

/// The longest wait for one piece of a file.
const CALL_MAX: Duration = Duration::from_secs(90);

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
        let BackupLocation { host, location, is_store, inventory } = listed.clone();
        let inventory = serde_json::from_str(&inventory)?;
        let files = Arc::new(Self { agent, runtime, host, location, is_store, directories });
        Ok(ListedLocation { store: Store::through_agent(disk, &listed.location, files), inventory })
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

    fn read(&self, name: &str, offset: u64) -> io::Result<Bytes> {
        let (host, location) = (self.host.clone(), self.location.clone());
        let request = ReadBackupFileRequest {
            host,
            location,
            name: name.to_owned(),
            offset,
            directories: self.directories.clone(),
        };
        let mut agent = self.agent.clone();
        Ok(self.call(async move { agent.read_backup_file(request).await })?.content)
    }
}
