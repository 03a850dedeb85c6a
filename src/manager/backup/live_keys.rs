//! Lists the current keys of a snapshot file in key order, with bounded memory, so that they can be compared with a running cluster.

use std::{fmt, io, ops::ControlFlow, path::Path};

use disk::{Cursor, Disk};
use grenad::{MergerIter, Sorter};
use prost::Message;
use sha2::{Digest, Sha256};
use wire::mvccpb::KeyValue;

use crate::{
    replay::LastVersion,
    scratch::{INDEX_LEVELS, Scratch},
    snapshot::{bolt_error, damaged, is_tombstone},
};

/// Memory for one sorted run.
const RUN_BYTES: usize = 32 << 20;
/// Runs that are merged at once.
const RUNS_MAX: usize = 32;

/// A key, with a hash in place of its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDigest {
    pub key: Vec<u8>,
    /// The revision of its last change.
    pub revision: i64,
    /// The encoded size of the key-value pair.
    pub bytes: u64,
    pub(crate) is_leased: bool,
    pub(crate) hash: [u8; 32],
}

impl KeyDigest {
    #[must_use]
    pub fn of(pair: &KeyValue) -> Self {
        let encoded = pair.encode_to_vec();
        Self {
            key: pair.key.to_vec(),
            revision: pair.mod_revision,
            bytes: encoded.len() as u64,
            is_leased: pair.lease != 0,
            hash: Sha256::digest(&encoded).into(),
        }
    }
}

/// The keys that exist at a snapshot's revision, in ascending order.
///
/// A sorted record starts with the row's number. Unless the row is a deletion, the revision, size, lease flag and hash follow.
pub struct LiveKeys(MergerIter<Cursor, LastVersion>);

impl LiveKeys {
    /// Reads and sorts the keys of a snapshot file.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged.
    pub fn of(disk: &dyn Disk, snapshot: &Path, scratch: Scratch) -> io::Result<Self> {
        let mut builder = Sorter::builder(LastVersion).chunk_creator(scratch);
        builder.dump_threshold(RUN_BYTES).max_nb_chunks(RUNS_MAX).index_levels(INDEX_LEVELS);
        let (mut sorter, mut number, mut added) = (builder.build(), 0_u64, Ok(()));
        let mut add = |row: &[u8], value: &[u8]| -> io::Result<()> {
            let pair = KeyValue::decode(value).map_err(|error| damaged(error.to_string()))?;
            number += 1;
            let mut record = number.to_be_bytes().to_vec();
            if !is_tombstone(row) {
                let digest = KeyDigest::of(&pair);
                record.extend(digest.revision.to_be_bytes());
                record.extend(digest.bytes.to_be_bytes());
                record.push(digest.is_leased.into());
                record.extend(digest.hash);
            }
            sorter.insert(&pair.key, record).map_err(io::Error::other)
        };
        let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
        let scanned = reader.scan(b"key", &mut |row, value| {
            added = add(row, value);
            if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(bolt_error)?;
        added?;
        sorter.into_stream_merger_iter().map(Self).map_err(io::Error::other)
    }

    /// Returns the next key.
    ///
    /// # Errors
    /// A temporary file cannot be read.
    pub fn next_key(&mut self) -> io::Result<Option<KeyDigest>> {
        while let Some((key, record)) = self.0.next().map_err(io::Error::other)? {
            if let Some(digest) = decode(key, record) {
                return Ok(Some(digest));
            }
        }
        Ok(None)
    }
}

/// Returns `None` for a deletion.
fn decode(key: &[u8], record: &[u8]) -> Option<KeyDigest> {
    let (_number, rest) = record.split_first_chunk::<8>()?;
    let (revision, rest) = rest.split_first_chunk::<8>()?;
    let (bytes, rest) = rest.split_first_chunk::<8>()?;
    let (lease, hash) = rest.split_first()?;
    Some(KeyDigest {
        key: key.to_vec(),
        revision: i64::from_be_bytes(*revision),
        bytes: u64::from_be_bytes(*bytes),
        is_leased: *lease != 0,
        hash: hash.try_into().ok()?,
    })
}

impl fmt::Debug for LiveKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveKeys").finish_non_exhaustive()
    }
}
