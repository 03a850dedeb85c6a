//! The listing of one directory or object store, in the form in which agents exchange it.

use std::io;

use serde::{Deserialize, Serialize};

use crate::{
    delta::DeltaId,
    store::{Backup, Store, deltas_in, quarantined_in},
};

/// The files of one cluster in one place. It is based on names, sizes and manifests: no snapshot or delta has been read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The backups, the latest state first.
    pub backups: Vec<Backup>,
    /// The deltas in order, with their sizes.
    pub deltas: Vec<(DeltaId, u64)>,
    /// Deltas that were found damaged and have been renamed.
    pub quarantined: Vec<DeltaId>,
}

/// A place that holds backups, and its listing.
#[derive(Debug, Clone)]
pub struct Source {
    /// Reads the files.
    pub store: Store,
    /// The listing.
    pub inventory: Inventory,
}

impl Source {
    /// Lists a store.
    ///
    /// # Errors
    /// The directory cannot be read, or the object store fails.
    pub fn list(store: Store) -> io::Result<Self> {
        let backups = store.list()?;
        Self::with_backups(store, backups)
    }

    /// Lists the deltas of a store whose backups are already known.
    ///
    /// # Errors
    /// As [`Source::list`].
    pub fn with_backups(store: Store, backups: Vec<Backup>) -> io::Result<Self> {
        let mut files = store.files()?;
        if store.is_local() {
            // A single listing can miss both the deltas that are being merged and the result.
            files.extend(store.files()?);
        }
        let deltas = deltas_in(&files).into_iter().collect();
        let quarantined = quarantined_in(&files).collect();
        Ok(Self { store, inventory: Inventory { backups, deltas, quarantined } })
    }
}
