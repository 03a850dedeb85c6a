//! Reads the files that another agent has listed, for as long as that agent can be reached.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::Arc,
};

use backup::{DeltaId, Digest, RemoteFiles, RevisionRange, Store, TimeSpan};
use bucket::StoreError;
use bytes::Bytes;
use wire::agentpb::BackupLocation;

use super::{
    storage::objects::{in_bucket, in_directory},
    world::SharedWorld,
};

#[derive(Debug)]
pub(super) struct OtherHostFiles {
    pub(super) world: SharedWorld,
    /// The reading host.
    pub(super) from: usize,
    pub(super) listed: BackupLocation,
}

impl OtherHostFiles {
    fn call<T>(&self, work: impl FnOnce(&Store) -> io::Result<T>) -> io::Result<T> {
        let store = {
            let mut world = self.world.lock();
            let to = world.index_of(&self.listed.host);
            if !world.can_reach(self.from, to) || !world.agents.contains_key(&to) {
                return Err(StoreError::io(ErrorKind::Other, "the agent is unreachable"));
            }
            world.coverage.insert("file read through another agent");
            let (storage, name) = (world.storage(), &self.listed.location);
            let store = if self.listed.is_store {
                in_bucket(Arc::new(storage.bucket_from(to)), name)
            } else {
                in_directory(storage.disks[to].clone(), name)
            };
            store.with_keyring(storage.keyring.clone())
        };
        work(&store).map_err(|error| match error.kind() {
            ErrorKind::NotFound => StoreError::io(ErrorKind::NotFound, error.to_string()),
            _ => bucket::Refusal::Denied.io(error.to_string()),
        })
    }
}

impl RemoteFiles for OtherHostFiles {
    fn host(&self) -> Option<&str> {
        (!self.listed.is_store).then_some(&self.listed.host)
    }

    fn is_object_store(&self) -> bool {
        self.listed.is_store
    }

    fn list_deltas(&self) -> io::Result<BTreeMap<String, u64>> {
        Ok(self
            .call(Store::deltas)?
            .into_iter()
            .map(|(id, bytes)| (id.to_string(), bytes))
            .collect())
    }

    fn read(&self, name: &str, offset: u64, length: usize) -> io::Result<Bytes> {
        self.call(|store| store.read_chunk(name, offset, length))
    }

    fn digest(&self, range: RevisionRange) -> Option<Digest> {
        self.host().and_then(|_| self.call(|store| store.digest(range)).ok()?)
    }

    fn time_spans(&self, id: DeltaId) -> Option<Vec<TimeSpan>> {
        self.host().and_then(|_| self.call(|store| store.time_spans(id)).ok())
    }
}
