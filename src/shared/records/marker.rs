//! The marker file that declares a data directory managed and points to its member record. A
//! directory without one is plain etcd's.

use std::path::{Path, PathBuf};

use disk::Disk;
use lineage::Identity;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::RecordError;

/// Path within the data directory. Upstream etcd ignores the file.
const PLACE: &str = "member/managed";

/// The content of a marker file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Marker {
    /// Directory of the member record.
    pub record: PathBuf,
    /// Equals the claim in the record's header, which ties the record to one data directory.
    pub claim: Uuid,
    /// The cluster generation of the data.
    pub identity: Identity,
}

impl Marker {
    #[must_use]
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(PLACE)
    }

    /// Reads the marker. Returns `None` if the directory is not managed.
    ///
    /// # Errors
    /// `Unreadable` or `Format`: it is unknown whether the directory is managed.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Self>, RecordError> {
        let path = Self::path(data_dir);
        let Some(content) = disk::read_checked(disk, &path)? else { return Ok(None) };
        let marker = serde_json::from_slice(&content);
        marker.map(Some).map_err(|source| RecordError::Format { path, source })
    }

    /// Marks the directory as managed. The record must already be durable.
    ///
    /// # Errors
    /// `Write`.
    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), RecordError> {
        let path = Self::path(data_dir);
        let content = serde_json::to_vec(self)
            .map_err(|source| RecordError::Format { path: path.clone(), source })?;
        let dir = data_dir.join("member");
        disk.create_dir_all(&dir)
            .and_then(|()| disk::replace_checked(disk, &path, &content))
            .map_err(|source| RecordError::Write { path, source })
    }
}
