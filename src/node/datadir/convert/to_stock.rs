//! Converts the directory of an `etcd-node` for stock etcd.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use backend::{Backend, Bucket, InspectError, Inspection, Options, WriteBatch};
use base::versions::Release;

use super::{
    ConvertError, Locked, Stopped,
    directory::Draft,
    loaded::{Loaded, require_complete},
};
use crate::{
    export,
    import::{CONSISTENT_INDEX, index_of},
    replayed_auth::ReplayedAuth,
    stock,
};

/// The result of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exported {
    /// The version that the database was written for.
    pub release: Release,
    /// Whether keys, users or roles of API v2 were left out, because etcd 3.6 refuses them.
    pub lacks_v2_content: bool,
}

impl Stopped {
    /// Writes the database for stock etcd, hands the directory over and archives the store.
    /// `program` is the etcd that will run, if known.
    ///
    /// # Errors
    /// See [`ConvertError`].
    pub fn export(mut self, program: Option<Release>) -> Result<Exported, ConvertError> {
        let (disk, layout) = (Arc::clone(&self.dir.disk), self.dir.layout.clone());
        let database = Draft::new(&self.dir, layout.next_guard())?;
        let (inspection, imported) = self.current_store()?;
        let store = imported.as_ref().map_or(&layout.store, |draft| &draft.path);
        let cluster = row(&inspection, store, Bucket::Cluster, stock::CLUSTER_VERSION)?;
        let cluster = cluster.and_then(|row| Release::parse(str::from_utf8(&row).ok()?));
        let release = release_for(cluster, program)?;
        self.dir.require_space(export::measure_stopped(&inspection)?.bytes())?;
        drop(inspection);

        // The rows that change here mean the same to etcd-node, should the export be interrupted.
        let backend = Backend::open(Arc::clone(&disk), store, Options::default())?;
        let mut loaded = Loaded::open(&self.log, &backend)?;
        loaded.replay(loaded.machine.consistent_index().get(), &mut ReplayedAuth::default())?;
        loaded.save_membership()?;
        let snapshot = loaded.snapshot()?;
        let lacks_v2_content = loaded.machine.withholds_v2_content();
        drop(loaded);
        let mut batch = WriteBatch::default();
        stock::set_schema(release, &mut batch);
        backend.write(batch)?;
        export::to_file(&*disk, &backend.view()?, &database.path)?;
        backend.close()?;
        drop(imported);
        database.finish(&self.dir)?;

        // Stock etcd decodes every entry after the last snapshot, even an applied one, and 3.6 and
        // 3.7 panic on kinds that they have dropped.
        let _log = self.record_snapshot(&snapshot)?;
        self.dir.rename(&database.path, &layout.guard)?;
        self.dir.archive_store()?;
        Ok(Exported { release, lacks_v2_content })
    }

    /// Verifies the store that a start would use. If the member stopped while it installed a
    /// leader's snapshot, that is a temporary one.
    fn current_store(&self) -> Result<(Inspection, Option<Draft>), ConvertError> {
        let (disk, store) = (&*self.dir.disk, &self.dir.layout.store);
        let begins = self.log.begins();
        let fault = match Inspection::open(disk, store) {
            Ok(inspection) => {
                let applied = row(&inspection, store, Bucket::Meta, CONSISTENT_INDEX)?;
                let applied = index_of(applied.as_deref());
                require_complete(&self.log, applied)?;
                if applied >= begins {
                    return Ok((inspection, None));
                }
                format!("it has applied entry {applied}, but the log begins after entry {begins}")
            }
            Err(error @ InspectError::Unreadable(_)) => {
                return Err(ConvertError::store(store)(error));
            }
            Err(error) => error.to_string(),
        };
        let Some(received) = self.received()? else {
            return Err(ConvertError::Unrepaired { store: store.clone(), fault });
        };
        let draft = self.import(&received)?;
        let inspection = Inspection::open(disk, &draft.path);
        Ok((inspection.map_err(ConvertError::store(&draft.path))?, Some(draft)))
    }
}

impl Locked {
    /// Completes an export that was interrupted after its final rename, and removes the remains of
    /// an interrupted conversion. The directory must belong to stock etcd.
    ///
    /// # Errors
    /// See [`ConvertError`].
    pub fn finish_export(self) -> Result<(), ConvertError> {
        self.remove(&self.layout.converting())?;
        self.remove(&self.layout.next_guard())?;
        if !self.exists(&self.layout.store)? {
            return Ok(());
        }
        // Keep the store if the database is a stale one that was copied back (R17).
        let stopped = self.read()?;
        stopped.stock_database()?;
        stopped.dir.archive_store()
    }

    /// Moves the store to the archive (R4), and removes the files that only `etcd-node` uses.
    fn archive_store(&self) -> Result<(), ConvertError> {
        let layout = &self.layout;
        let mut unused = self.files(&layout.wal)?;
        unused.retain(|file| file.extension().is_some_and(|extension| extension == "tmp"));
        unused.extend([layout.running_note(), layout.reading_note(), layout.lost_note()]);
        unused.push(layout.kv.join(crate::layout::Layout::TOKENS));
        unused.iter().try_for_each(|file| self.remove(file))?;
        if self.exists(&layout.store)? {
            self.create_dir(&layout.archive())?;
            self.rename(&layout.store, &layout.archive().join("state.redb"))?;
        }
        // The directory stays if it holds damaged stores.
        drop(self.disk.remove_empty_dir(&layout.kv));
        Ok(())
    }
}

/// Returns the version to write for. Stock etcd runs in a cluster of its own minor version or, for
/// an upgrade, of the previous one.
pub(super) fn release_for(
    cluster: Option<Release>,
    program: Option<Release>,
) -> Result<Release, ConvertError> {
    // A new cluster has no version, or 3.0 until its leader has reached all members.
    let Some(cluster) = cluster.filter(|cluster| *cluster >= Release::V3_3) else {
        return Ok(program.unwrap_or(Release::V3_5));
    };
    match program {
        Some(program) if program != cluster && program != Release::v3(cluster.minor + 1) => {
            Err(ConvertError::Version(format!(
                "etcd {program} cannot run in a cluster of version {cluster}. Use etcd {cluster}, or first change the cluster's version, one minor version at a time"
            )))
        }
        _ => Ok(cluster),
    }
}

fn row(
    inspection: &Inspection,
    store: &Path,
    bucket: Bucket,
    name: &[u8],
) -> Result<Option<Vec<u8>>, ConvertError> {
    let mut found = None;
    let scanned = inspection.scan(bucket, &mut |key, value| {
        if key == name {
            found = Some(value.to_vec());
        }
        ControlFlow::Continue(())
    });
    scanned.map_err(ConvertError::store(store))?;
    Ok(found)
}
