//! Rows of the `key` bucket without their values, and the files that hold the values.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    io,
    rc::Rc,
};

use disk::DiskFile;
use prost::Message;
use wire::mvccpb::KeyValue;

use crate::ranges::END;

/// The number of the temporary file that holds the rows taken from the log.
const SPILL: usize = 0;

/// A change: `main` numbers the transaction, and `sub` the change within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rev {
    pub(crate) main: i64,
    pub(crate) sub: i64,
}

impl Rev {
    pub(crate) const fn first(main: i64) -> Self {
        Self { main, sub: 0 }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (main, rest) = bytes.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let (main, sub) = (i64::from_be_bytes(*main), i64::from_be_bytes(*sub));
        let is_valid = (0..END / 2).contains(&main) && (0..i64::from(i32::MAX)).contains(&sub);
        (is_valid && matches!(mark, b"" | b"t")).then_some(Self { main, sub })
    }

    pub(crate) fn encode(self, is_tombstone: bool) -> Vec<u8> {
        let mark: &[u8] = if is_tombstone { b"t" } else { b"" };
        [&self.main.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), mark].concat()
    }

    /// Whether this can be the very next change after `before`.
    pub(crate) fn follows(self, before: Self) -> bool {
        self == Self::first(before.main + 1) || self == Self { sub: before.sub + 1, ..before }
    }
}

/// The number of a key's name in the [`Pool`].
pub(crate) type KeyId = usize;

/// What a put and its row have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Content {
    pub(crate) key: KeyId,
    pub(crate) bytes: u32,
    pub(crate) checksum: u32,
    pub(crate) lease: i64,
}

/// How far a row's bytes can be trusted, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Proof {
    /// The row has a zeroed block, or other evidence contradicts it.
    Damaged,
    /// It extends beyond the disk block of its page's header, so its parts may differ in age.
    Spanning,
    OneBlock,
    /// A checksum or an independent copy covers it.
    Confirmed,
}

/// Why a row is believed to be part of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It was found, but a compaction may have removed it.
    Loose,
    /// A tree or a replay vouches for it.
    Vouched,
    /// The log has the request, whose outcome is unknown.
    Inferred,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Row {
    pub(crate) rev: Rev,
    pub(crate) content: Content,
    pub(crate) created: i64,
    /// Zero unless the row is a put.
    pub(crate) version: i64,
    pub(crate) is_tombstone: bool,
    pub(crate) proof: Proof,
    pub(crate) origin: Origin,
    /// Whether a tree of its file reaches this copy.
    pub(crate) is_reachable: bool,
    /// The percentage of intact children in the best branch above this copy. The children of an
    /// obsolete branch are overwritten one by one.
    pub(crate) support: u8,
    pub(crate) file: usize,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
}

impl Row {
    /// False for a tombstone, and for the empty row with which a restore raises the revision.
    pub(crate) const fn is_put(&self) -> bool {
        self.version > 0
    }

    pub(crate) fn equals(&self, other: &Self) -> bool {
        (self.content, self.created, self.version) == (other.content, other.created, other.version)
    }
}

#[derive(Default)]
struct Names {
    ids: HashMap<Rc<[u8]>, KeyId>,
    names: Vec<Rc<[u8]>>,
}

/// The names of all keys, and the open files.
pub(crate) struct Pool {
    pub(crate) files: Vec<Box<dyn DiskFile>>,
    names: RefCell<Names>,
    spilled: Cell<u64>,
}

impl Pool {
    pub(crate) fn new(spill: Box<dyn DiskFile>) -> Self {
        Self { files: vec![spill], names: RefCell::default(), spilled: Cell::new(0) }
    }

    pub(crate) fn id(&self, name: &[u8]) -> KeyId {
        let Names { ids, names } = &mut *self.names.borrow_mut();
        ids.get(name).copied().unwrap_or_else(|| {
            let name = Rc::from(name);
            ids.insert(Rc::clone(&name), names.len());
            names.push(name);
            names.len() - 1
        })
    }

    pub(crate) fn name(&self, key: KeyId) -> Rc<[u8]> {
        Rc::clone(&self.names.borrow().names[key])
    }

    pub(crate) fn content(&self, key: &[u8], value: &[u8], lease: i64) -> Content {
        let bytes = u32::try_from(value.len()).unwrap_or(u32::MAX);
        Content { key: self.id(key), bytes, checksum: crc32c::crc32c(value), lease }
    }

    /// Accepts only what etcd could have written under this revision. The row has no location yet.
    pub(crate) fn parse(&self, name: &[u8], bytes: &[u8]) -> Option<Row> {
        let (rev, record) = (Rev::decode(name)?, KeyValue::decode(bytes).ok()?);
        let is_tombstone = name.get(17).is_some();
        let is_valid = if is_tombstone || bytes.is_empty() {
            record == KeyValue { key: record.key.clone(), ..KeyValue::default() }
        } else {
            record.mod_revision == rev.main
                && !record.key.is_empty()
                && (1..=rev.main).contains(&record.create_revision)
                && (1..END).contains(&record.version)
        };
        let length = u32::try_from(bytes.len()).ok()?;
        (is_valid && record.encoded_len() == bytes.len()).then(|| Row {
            rev,
            content: self.content(&record.key, &record.value, record.lease),
            created: record.create_revision,
            version: record.version,
            is_tombstone,
            proof: Proof::Confirmed,
            origin: Origin::Loose,
            is_reachable: false,
            support: 0,
            file: SPILL,
            offset: 0,
            bytes: length,
        })
    }

    /// Stores a row that comes from the log.
    pub(crate) fn spill(&self, name: &[u8], bytes: &[u8]) -> io::Result<Option<Row>> {
        let offset = self.spilled.replace(self.spilled.get() + bytes.len() as u64);
        self.files[SPILL].write_at(bytes, offset)?;
        Ok(self.parse(name, bytes).map(|row| Row { offset, ..row }))
    }

    pub(crate) fn read(&self, row: &Row) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; row.bytes as usize];
        self.files[row.file].read_at(&mut bytes, row.offset)?;
        match self.parse(&row.rev.encode(row.is_tombstone), &bytes) {
            Some(again) if again.equals(row) => Ok(bytes),
            _ => Err(io::Error::other("a source gave different data when it was read again")),
        }
    }

    /// The row as a record with an empty value.
    pub(crate) fn outline(&self, row: &Row) -> KeyValue {
        KeyValue {
            key: self.name(row.content.key).to_vec().into(),
            create_revision: row.created,
            mod_revision: row.rev.main,
            version: row.version,
            lease: row.content.lease,
            ..KeyValue::default()
        }
    }
}
