//! The surroundings of a rescue, and its temporary state machine.

use std::{
    fmt,
    ops::{Bound, ControlFlow},
    path::Path,
    sync::Arc,
};

use backend::{Backend, Bucket, Loader, Options};
use base::{ClusterId, MemberId};
use disk::Disk;
use state::{LeaseOptions, Machine, MachineOptions};

use crate::{
    buckets::{Table, Tables},
    error::RescueError,
};

/// The default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

pub struct Workspace<'a> {
    pub disk: Arc<dyn Disk>,
    /// An empty directory, which the caller removes afterwards.
    pub scratch: &'a Path,
    /// Receives the name of a pass, its bytes so far and its total.
    pub progress: &'a dyn Fn(&'static str, u64, u64),
}

impl fmt::Debug for Workspace<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workspace").field("scratch", &self.scratch).finish_non_exhaustive()
    }
}

/// A state machine on a temporary store. Only one may exist at a time.
pub(crate) struct Simulation {
    pub(crate) machine: Machine,
    pub(crate) backend: Backend,
}

impl Workspace<'_> {
    /// `add_keys` fills the `key` bucket, in order.
    pub(crate) fn simulate(
        &self,
        tables: &Tables,
        add_keys: &dyn Fn(&mut Loader) -> Result<(), RescueError>,
    ) -> Result<Simulation, RescueError> {
        let path = self.scratch.join("replay.redb");
        if self.disk.exists(&path)? {
            self.disk.remove_file(&path)?;
        }
        let options = Options { sync: false, ..Options::default() };
        let mut loader = Loader::create(&*self.disk, &path, &options)?;
        for bucket in Bucket::ALL {
            if bucket == Bucket::Key {
                add_keys(&mut loader)?;
            }
            for (key, value) in &tables[bucket] {
                loader.put(bucket, key, value)?;
            }
        }
        loader.finish()?;
        let backend = Backend::open(Arc::clone(&self.disk), &path, options)?;
        let options = MachineOptions {
            member: MemberId::new(0),
            cluster: ClusterId::new(0),
            quota_bytes: -1,
            leases: LeaseOptions::default(),
            bcrypt_cost: BCRYPT_COST,
        };
        Ok(Simulation { machine: Machine::open(backend.clone(), options)?, backend })
    }
}

impl Simulation {
    /// The rows of a bucket, starting at the key `from`.
    pub(crate) fn rows(&mut self, bucket: Bucket, from: &[u8]) -> Result<Table, RescueError> {
        self.machine.finish_batch()?;
        let mut rows = Table::new();
        self.backend.scan(bucket, Bound::Included(from), Bound::Unbounded, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        drop(self.backend.close());
    }
}
