//! The only way for other crates to change one cluster's backups. A [`Store`] only reads them.

use std::{
    collections::BTreeMap,
    io,
    ops::Deref,
    path::{Path, PathBuf},
};

use spec::BackupSpec;

use crate::{
    deletion::Deletion,
    delta::DeltaId,
    id::BackupId,
    kit::RebuildKit,
    manifest::{Manifest, Verified},
    packed_delta::PackedDelta,
    retention::Evaluated,
    store::Store,
};

/// One cluster's directory, on a disk or in an object store, with write access. Only its first
/// backup creates it, and no write recreates it once it has disappeared.
#[derive(Debug, Clone)]
pub struct Directory(pub Store);

impl Deref for Directory {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.0
    }
}

/// Publishes private methods of [`Store`], which are documented there.
macro_rules! writes {
    ($($name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {
        impl Directory {
            $(pub fn $name(&self, $($argument: $type),*) -> io::Result<$output> {
                self.0.$name($($argument),*)
            })*
        }
    };
}

writes! {
    create() -> ();
    put(snapshot: &Path, draft: Manifest, host: &str) -> Manifest;
    begin(id: BackupId, host: &str) -> PathBuf;
    finish(part: &Path, manifest: &Manifest) -> ();
    note_verified(id: BackupId, verified: &Verified) -> ();
    add_packed(delta: PackedDelta, host: &str) -> ();
    add_and_list(delta: PackedDelta, host: &str, listed: Option<Vec<(DeltaId, u64)>>) -> BTreeMap<DeltaId, u64>;
    fill_from(other: &Store, epoch: u64, until: i64, host: &str) -> ();
    merge_among(known: &mut BTreeMap<DeltaId, u64>, host: &str) -> ();
    set_deltas_aside(after: BackupId, until: BackupId) -> ();
    write_kit(kit: &RebuildKit, writer: &str) -> ();
    overwrite_kit(kit: &RebuildKit, writer: &str) -> ();
    write_binary(path: &Path, content: Vec<u8>, writer: &str) -> ();
    put_included(id: BackupId, archive: &[u8]) -> ();
    accept(id: BackupId) -> ();
    delete(deletions: &[Deletion], verifies: bool, on_deleted: impl FnMut(Deletion)) -> ();
    prune(rules: &BackupSpec, now_s: u64, on_deleted: impl FnMut(Deletion)) -> Evaluated;
    clear_deltas(host: &str) -> ();
    clear() -> ();
}
