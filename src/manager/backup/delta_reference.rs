//! Operations on whole decoded deltas, which the tests and the fuzzer compare with the streaming
//! implementation.

use std::io;

use prost::Message;
use sha2::{Digest, Sha256};
use wire::backuppb;

use crate::{
    delta::{AT_MS_MAX, Delta, DeltaId, PARTS_FIELD, Position, revision_of, see},
    snapshot::damaged,
    store::Store,
};

const DIGEST_BYTES: usize = 32;

impl Delta {
    /// Returns the uncompressed file content: the protobuf message followed by its SHA-256.
    #[must_use]
    pub(crate) fn encode(&self) -> Vec<u8> {
        let head = backuppb::Delta { previous: self.after.puts, parts: Vec::new() };
        let mut content = head.encode_to_vec();
        // Appending the parts avoids a copy of every event.
        prost::encoding::message::encode_repeated(PARTS_FIELD, &self.parts, &mut content);
        let digest = Sha256::digest(&content);
        content.extend_from_slice(&digest);
        content
    }

    /// The part after `revision`; `None` if that is empty.
    #[must_use]
    pub(crate) fn since(mut self, revision: i64) -> Option<Self> {
        if revision >= self.after.revision {
            let before = self.parts.iter().flat_map(|part| &part.events);
            before
                .filter(|event| revision_of(event) == revision)
                .for_each(|event| see(&mut self.after, event));
        }
        for part in &mut self.parts {
            part.events.retain(|event| revision_of(event) > revision);
        }
        self.parts.retain(|part| !part.events.is_empty());
        (!self.parts.is_empty()).then_some(self)
    }

    /// The part up to and including a revision; `None` if that is empty.
    #[must_use]
    pub(crate) fn until(mut self, revision: i64) -> Option<Self> {
        for part in &mut self.parts {
            part.events.retain(|event| revision_of(event) <= revision);
        }
        self.parts.retain(|part| !part.events.is_empty());
        (!self.parts.is_empty()).then_some(self)
    }

    /// Parses the uncompressed content of the file named `id`.
    ///
    /// # Errors
    /// `InvalidData` if the content is damaged, has a gap or does not match the name.
    pub(crate) fn decode(id: DeltaId, content: &[u8]) -> io::Result<Self> {
        let wrong = |what: &str| damaged(format!("{id} is damaged: {what}"));
        let body =
            content.len().checked_sub(DIGEST_BYTES).ok_or_else(|| wrong("it is too short"))?;
        let (body, digest) = content.split_at(body);
        if Sha256::digest(body)[..] != *digest {
            return Err(wrong("its checksum does not match"));
        }
        let message = backuppb::Delta::decode(body).map_err(|error| wrong(&error.to_string()))?;
        let after = Position { revision: id.after, puts: message.previous };
        let delta = Self { after, parts: message.parts };
        if delta.parts.iter().any(|part| part.at_ms.max(part.since_ms) > AT_MS_MAX) {
            return Err(wrong("it has a time after the year 9999"));
        }
        let mut last = id.after;
        for event in delta.events() {
            let revision = revision_of(event);
            if revision != last && Some(revision) != last.checked_add(1) || revision == id.after {
                return Err(wrong(&format!("revision {revision} follows revision {last}")));
            }
            last = revision;
        }
        if last == id.end.revision {
            Ok(delta)
        } else {
            Err(wrong("its last revision does not match its name"))
        }
    }
}

impl Store {
    pub(crate) fn read_delta(&self, id: DeltaId) -> io::Result<Delta> {
        Delta::decode(id, &zstd::decode_all(self.load_delta(id)?.content())?)
    }

    pub(crate) fn merge_deltas(&self, host: &str) -> io::Result<()> {
        let ids = Vec::from_iter(crate::chain::to_merge(&self.deltas()?).iter().map(|it| it.0));
        self.merge(&ids, host, &mut Vec::new()).map(drop)
    }

    #[expect(clippy::needless_pass_by_value, reason = "callers have no further use for the delta")]
    pub(crate) fn add_delta(&self, delta: Delta, epoch: u64, host: &str) -> io::Result<()> {
        self.append_delta(delta.pack(epoch)?, host, &self.deltas()?)
    }

    /// Like [`Store::write_packed`], for a decoded delta.
    pub(crate) fn write_delta(
        &self,
        delta: &Delta,
        epoch: u64,
        host: &str,
    ) -> io::Result<(DeltaId, u64)> {
        self.write_packed(&delta.pack(epoch)?, host)
    }
}
