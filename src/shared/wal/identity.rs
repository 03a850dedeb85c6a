//! Reads a log's member and cluster IDs from the start of its first segment. Cheap enough to poll.

use std::path::Path;

use disk::Disk;
use prost::Message;
use wire::walpb;

use crate::{
    encode::Kind,
    error::{WalError, io_error},
    frames::{Frame, Frames},
    name,
};

/// Records before the metadata: the CRC that begins a segment.
const RECORDS_BEFORE: usize = 1;

/// Returns the IDs of the member and cluster that wrote a log. Takes no lock, and is safe while the
/// log is being written.
///
/// # Errors
/// [`WalError::Missing`], [`WalError::Corrupt`] if the first records are invalid, or an I/O error.
pub fn identity(disk: &dyn Disk, dir: &Path) -> Result<walpb::Metadata, WalError> {
    let names = name::list(disk, dir)?;
    let first = names.first().ok_or_else(|| WalError::Missing { dir: dir.to_owned() })?;
    let path = dir.join(first.to_string());
    let mut frames = Frames::open(disk, &path)?;
    let corrupt = |what: String, offset| WalError::Corrupt { path: path.clone(), offset, what };
    for _ in 0..=RECORDS_BEFORE {
        let offset = frames.offset();
        match frames.next().map_err(io_error("read", &path))? {
            Frame::Record(record) if record.kind == Kind::Metadata => {
                return walpb::Metadata::decode(record.payload).map_err(|error| {
                    corrupt(format!("cannot decode the metadata: {error}"), offset)
                });
            }
            Frame::Record(_) => {}
            Frame::End => break,
            Frame::Bad(bad) => return Err(corrupt(bad.what.to_owned(), offset)),
        }
    }
    Err(corrupt("the segment does not start with a metadata record".to_owned(), 0))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::sim::SimDisk;

    use super::*;
    use crate::{Wal, WalConfig};

    #[test]
    fn identity_returns_the_logs_metadata() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let dir = Path::new("/wal");
        let missing = identity(&*disk, dir).unwrap_err();
        assert!(matches!(missing, WalError::Missing { .. } | WalError::Io { .. }), "{missing:?}");
        let metadata = walpb::Metadata { node_id: 7, cluster_id: u64::MAX };
        let config = WalConfig { background: false, ..WalConfig::default() };
        let wal = Wal::create(disk.clone(), dir, metadata, config).unwrap();
        assert_eq!(identity(&*disk, dir).unwrap(), metadata, "while it is open");
        drop(wal);
        assert_eq!(identity(&*disk, dir).unwrap(), metadata);
    }

    #[test]
    fn a_log_without_a_head_is_corrupt() {
        let disk = SimDisk::new();
        let dir = Path::new("/wal");
        disk.create_dir_all(dir).unwrap();
        let path = dir.join("0000000000000000-0000000000000000.wal");
        disk::replace(&disk, &path, &[0xff; 64]).unwrap();
        assert!(matches!(identity(&disk, dir), Err(WalError::Corrupt { .. })));
        disk::replace(&disk, &path, &[0; 64]).unwrap();
        assert!(matches!(identity(&disk, dir), Err(WalError::Corrupt { .. })));
    }
}
