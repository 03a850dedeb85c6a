//! Converts the directory of a stock etcd for `etcd-node`.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::{Backend, Bucket, Options, WriteBatch};
use base::versions::{Capability, Release};
use state::{Member, Membership, quota::Quota};
use wire::raftpb::Snapshot;

use super::{ConvertError, Stopped, directory::Draft, loaded::Loaded};
use crate::{
    GUARD,
    import::{CONSISTENT_INDEX, index_of},
    import_snapshot_db,
    replayed_auth::ReplayedAuth,
    stock,
};

/// A complete and verified store that is not in use yet. Dropping it removes the store.
#[derive(Debug)]
pub struct Staged {
    // Declared first, so that it is removed while the directory is still locked.
    store: Draft,
    stopped: Stopped,
    /// A snapshot to record, if the existing one may lack the membership that `etcd-node` needs.
    snapshot: Option<Snapshot>,
    /// The size of the store, if it is larger than the original database.
    grown_bytes: Option<u64>,
    /// The members and versions that the store records.
    pub membership: Arc<Membership>,
}

impl Stopped {
    /// Builds the store from the database of a stock etcd. Changes none of the member's files.
    ///
    /// # Errors
    /// See [`ConvertError`].
    pub fn stage(self) -> Result<Staged, ConvertError> {
        let disk = &self.dir.disk;
        let database = self.stock_database()?;
        if let Some(text) = stock::too_new(&**disk, &database) {
            return Err(ConvertError::Version(text));
        }
        let store = self.import(&database)?;
        let backend = Backend::open(Arc::clone(disk), &store.path, unsynced())?;
        self.align_backup(&database, &backend)?;
        let mut loaded = Loaded::open(&self.log, &backend)?;
        let snapshot = if self.has_members_in_store(&database, &loaded) {
            let is_3_6 = matches!(stock::storage_version(&**disk, &database), Some((_, 6)));
            let has_start = self
                .log
                .snapshot
                .as_ref()
                .is_none_or(|it| !it.metadata.conf_state.voters.is_empty());
            loaded.trust_store(is_3_6 && has_start)?;
            Some(loaded.snapshot()?)
        } else {
            self.replay(&mut loaded, &backend)?;
            None
        };
        loaded.save_membership()?;
        let membership = Arc::clone(&loaded.machine.membership);
        drop(loaded);
        let original = disk.open(&database, disk::Open::Read).and_then(|file| file.len());
        let original = original.map_err(ConvertError::disk("read", &database))?;
        let grown_bytes = Some(backend.sizes().total_bytes).filter(|bytes| *bytes > original);
        backend.close()?;
        store.finish(&self.dir)?;
        Ok(Staged { store, stopped: self, snapshot, grown_bytes, membership })
    }

    /// Returns the database that stock etcd would start with.
    pub(super) fn stock_database(&self) -> Result<PathBuf, ConvertError> {
        let layout = &self.dir.layout;
        let reader = bolt::Reader::open(&*self.dir.disk, &layout.guard)?;
        let applied = stock::meta_row(&reader, CONSISTENT_INDEX)?;
        let (applied, begins) = (index_of(applied.as_deref()), self.log.begins());
        let database = layout.guard.clone();
        if applied >= begins {
            return Ok(database);
        }
        if let Some(received) = self.received()? {
            return Ok(received);
        }
        if self.dir.exists(&layout.store)? {
            let store = layout.store.clone();
            return Err(ConvertError::Stale { database, store, applied, begins }); // R17
        }
        Err(ConvertError::Damaged(format!(
            "{} has applied entry {applied}, but the log begins after entry {begins}: the entries in between are lost",
            database.display()
        )))
    }

    /// Verifies a bbolt file and checks the free space, and only then copies it to a new store.
    pub(super) fn import(&self, database: &Path) -> Result<Draft, ConvertError> {
        let disk = &self.dir.disk;
        let store = Draft::new(&self.dir, self.dir.layout.converting())?;
        let mut bytes = 0;
        bolt::Reader::open(&**disk, database)?.scan_all(&mut |_bucket, key, value| {
            bytes += backend::row_bytes(key.len(), value.len());
            ControlFlow::Continue(())
        })?;
        self.dir.require_space(bytes)?;
        import_snapshot_db(disk, database, self.log.begins(), &store.path, unsynced())?;
        Ok(store)
    }

    /// `etcdctl backup` of 3.3 and 3.4 drops entries from the log and renumbers the rest, but keeps
    /// the consistent index. Its database is the only kind without a `members` bucket.
    fn align_backup(&self, database: &Path, backend: &Backend) -> Result<(), ConvertError> {
        let buckets = bolt::Reader::open(&*self.dir.disk, database)?.buckets()?;
        let is_backup = !buckets.iter().any(|name| name == Bucket::Members.name().as_bytes());
        let commit = self.log.replay.hard_state.commit;
        if is_backup && state::Machine::stored_index(backend)?.get() > commit {
            let mut batch = WriteBatch::default();
            batch.put(Bucket::Meta, CONSISTENT_INDEX, commit.to_be_bytes().to_vec());
            backend.write(batch)?;
        }
        Ok(())
    }

    /// Whether the database has the authoritative membership. One that does not list this member
    /// may come from a restore by an older tool, so the `.snap` file is used if it has been read.
    fn has_members_in_store(&self, database: &Path, loaded: &Loaded<'_>) -> bool {
        let has_no_v2 = self.log.snapshot.as_ref().is_some_and(|it| it.data.is_none());
        let version = stock::storage_version(&*self.dir.disk, database);
        let minor = version.and_then(|(_, minor)| u32::try_from(minor).ok());
        let is_trusted =
            minor.is_some_and(|it| Release::v3(it).can(Capability::MembersFromBackend));
        has_no_v2 || (is_trusted && loaded.machine.membership.member(self.member()).is_some())
    }

    /// Rebuilds the membership from the log. Before 3.5, a database may be ahead of its consistent
    /// index, so all committed entries are applied to make the two agree.
    fn replay(&self, loaded: &mut Loaded<'_>, backend: &Backend) -> Result<(), ConvertError> {
        let mut until = loaded.machine.consistent_index().get();
        if loaded.machine.consistent_term().get() == 0 {
            until = until.max(self.log.replay.hard_state.commit);
        }
        let mut auth = if loaded.cluster_version() <= Some(Release::V3_3) {
            ReplayedAuth::new(&loaded.machine)
        } else {
            ReplayedAuth::default()
        };
        loaded.replay(until, &mut auth)?;
        Ok(backend.write(auth.correction(&loaded.machine))?)
    }
}

impl Staged {
    /// Checks the store against `--quota-backend-bytes`. Large values need more space than in stock
    /// etcd, and one member over its quota stops the writes of the whole cluster.
    ///
    /// # Errors
    /// `Quota`, if the store has grown and is too large.
    pub fn check_quota(&self, quota_bytes: i64) -> Result<(), ConvertError> {
        match self.grown_bytes {
            Some(bytes) if !Quota::new(quota_bytes).allows(bytes, 1) => {
                Err(ConvertError::Quota { bytes })
            }
            _ => Ok(()),
        }
    }

    /// Whether [`Staged::v2_content`] finds any.
    #[must_use]
    pub fn has_v2_content(&self) -> bool {
        self.v2_content().is_ok_and(|names| !names.is_empty())
    }

    /// The names of the member's API v2 keys, users and roles.
    ///
    /// # Errors
    /// Fails if the newest snapshot does not hold a v2 store.
    pub fn v2_content(&self) -> Result<Vec<String>, state::StateError> {
        let log = &self.stopped.log;
        let snapshot = log.snapshot.as_ref().and_then(|snapshot| snapshot.data.as_deref());
        state::v2_content(snapshot, &log.replay.entries, log.replay.hard_state.commit)
    }

    /// The other members, if the cluster may still have members of etcd 3.3. `etcd-node` cannot
    /// run alongside those, so all must be stopped. Empty for a later cluster.
    #[must_use]
    pub fn must_be_stopped(&self) -> Vec<Member> {
        let is_old = self.membership.cluster_release().is_some_and(|it| it <= Release::V3_3);
        let mut members = self.membership.members();
        members.retain(|member| is_old && member.id != self.stopped.member());
        members
    }

    /// Archives the original database and hands the directory to `etcd-node`. Returns the path of
    /// the archived file.
    ///
    /// # Errors
    /// An I/O error, or `InUse`.
    pub fn commit(mut self) -> Result<PathBuf, ConvertError> {
        let snapshot = self.snapshot.take();
        let _log = snapshot.map(|it| self.stopped.record_snapshot(&it)).transpose()?;
        let dir = &self.stopped.dir;
        let (disk, layout) = (&*dir.disk, &dir.layout);

        // The original keeps its name until the guard replaces it. Without any file there, stock
        // etcd would create an empty database.
        let archived = layout.archive().join("db");
        dir.create_dir(&layout.archive())?;
        dir.remove(&archived)?;
        if let Err(error) = disk.link(&layout.guard, &archived) {
            tracing::info!(%error, "cannot link the database into the archive; copying it");
            let copy = Draft::new(dir, archived.with_extension("tmp"))?;
            let copied = disk::copy(disk, &layout.guard, &copy.path);
            copied.map_err(ConvertError::disk("archive", &layout.guard))?;
            copy.finish(dir)?;
            dir.rename(&copy.path, &archived)?;
        }

        dir.create_dir(&layout.kv)?;
        dir.rename(&self.store.path, &layout.store)?;
        let guard = Draft::new(dir, layout.next_guard())?;
        let written = disk
            .open(&guard.path, disk::Open::CreateNew)
            .and_then(|file| file.write_at(GUARD.as_bytes(), 0));
        written.map_err(ConvertError::disk("write", &guard.path))?;
        guard.finish(dir)?;
        dir.rename(&guard.path, &layout.guard)?;
        Ok(archived)
    }
}

/// Options for a store that is synced once, when it is complete.
fn unsynced() -> Options {
    Options { sync: false, ..Options::default() }
}
