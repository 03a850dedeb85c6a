//! The only way for other crates to change one cluster's backups. A [`Store`] only reads them.

use std::{
    io,
    ops::Deref,
    path::{Path, PathBuf},
};

use spec::BackupSpec;

use crate::{
    deletion::Deletion,
    delta::DeltaId,
    id::BackupId,
    inventory::{Inventory, ListedLocation},
    keyring::Keyring,
    kit::RebuildKit,
    manifest::{Manifest, Verified},
    meter::Meter,
    packed_delta::PackedDelta,
    retention::Evaluated,
    store::Store,
};

/// One cluster's directory, on a disk or in an object store, with write access. Only its first
/// backup creates it, and no write recreates it once it has disappeared.
#[derive(Debug, Clone)]
pub struct Directory<T = Store>(pub(crate) T);

/// A [`Directory`] and its listing, for changes that depend on the content.
pub type ListedDirectory = Directory<ListedLocation>;

impl Directory {
    /// Takes write access. `tests/tidy/owners.rs` lists the callers.
    #[must_use]
    pub const fn claim(store: Store) -> Self {
        Self(store)
    }

    #[must_use]
    pub fn with_meter(self, meter: &Meter) -> Self {
        Self(self.0.with_meter(meter))
    }

    #[must_use]
    pub fn with_keyring(self, keyring: Keyring) -> Self {
        Self(self.0.with_keyring(keyring))
    }

    /// See [`Store::watched`].
    #[must_use]
    pub fn watched(&self) -> Self {
        Self(self.0.watched())
    }

    /// A handle that only reads.
    #[must_use]
    pub fn store(&self) -> Store {
        self.0.clone()
    }

    pub fn listed(&self) -> io::Result<ListedDirectory> {
        ListedLocation::list(self.store()).map(Directory)
    }

    /// Like [`Directory::listed`], with a listing that the caller has.
    #[must_use]
    pub fn listed_as(&self, inventory: Inventory) -> ListedDirectory {
        Directory(ListedLocation { store: self.store(), inventory })
    }
}

impl<T> Deref for Directory<T> {
    type Target = T;

    fn deref(&self) -> &T {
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
    note_verified(id: BackupId, verified: &Verified) -> ();
    append_delta(delta: PackedDelta, host: &str, listed: &[(DeltaId, u64)]) -> ();
    set_deltas_aside(after: BackupId, until: BackupId) -> ();
    write_kit(kit: &RebuildKit, writer: &str) -> ();
    prune_kits(current: &RebuildKit, trusted: &[String]) -> ();
    overwrite_kit(kit: &RebuildKit, writer: &str) -> ();
    write_binary(path: &Path, content: Vec<u8>, writer: &str) -> ();
    prune_binaries(in_use: &[(PathBuf, String)], now_s: u64, writer: &str) -> Vec<String>;
    put_included(id: BackupId, archive: &[u8]) -> ();
    accept(id: BackupId) -> ();
    delete(deletions: &[Deletion], verifies: bool, on_deleted: impl FnMut(Deletion)) -> ();
    prune(rules: &BackupSpec, now_s: u64, on_deleted: impl FnMut(Deletion)) -> Evaluated;
    clear_deltas(host: &str) -> ();
    clear() -> ();
}
