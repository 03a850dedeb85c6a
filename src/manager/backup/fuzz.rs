//! The fuzz target `delta`. The first line of an input is the delta's name and the rest is its
//! uncompressed content. The target appends the digest.

use std::{path::Path, sync::Arc};

use disk::{Disk, sim::SimDisk};
use fuzzer::Outcome;
use prost::Message as _;
use sha2::{Digest, Sha256};
use wire::backuppb::{self, Part};

use crate::{
    Delta, DeltaId, History, PackedDelta, Position, Store,
    delta::{revision_of, see},
    delta_stream::Item,
    fixture, read_snapshot,
};

/// The position of an empty key space.
const EMPTY: Position = Position { revision: 1, puts: 0 };

#[test]
fn delta_that_is_read_can_be_stored_again_and_restored() {
    fuzzer::run("delta", target);
}

fn target(input: &[u8]) -> Outcome {
    let (name, body) = fuzzer::split_line(input);
    let Ok(id) = String::from_utf8_lossy(name).parse::<DeltaId>() else { return Outcome::Refused };
    assert_eq!(id.to_string().parse(), Ok(id));
    let content = [body, &Sha256::digest(body)].concat();
    let streamed = PackedDelta::verify(id, zstd::encode_all(&*content, 1).unwrap().into());
    let decoded = Delta::decode(id, &content);
    // The parsers may disagree only about protobuf encodings that no agent writes.
    match (&streamed, &decoded) {
        (Ok(streamed), Ok(delta)) => {
            assert_eq!((&collect(streamed), streamed.end()), (delta, delta.end()));
        }
        (Ok(_), Err(error)) => assert!(backuppb::Delta::decode(body).is_err(), "{error}"),
        (Err(error), Ok(delta)) => assert_ne!(delta.encode(), content, "{error}"),
        (Err(_), Err(_)) => {}
    }
    if let Ok(streamed) = &streamed
        && id.after == EMPTY.revision
    {
        // The raw input may be refused, but must not restore to a wrong state.
        check_restore(streamed);
    }
    let Ok(delta) = decoded else { return Outcome::Refused };

    let mut end = delta.after;
    delta.events().for_each(|event| see(&mut end, event));
    assert_eq!((delta.end(), end.revision), (end, id.end.revision));
    check_round_trip(&delta);
    let first = delta.events().next().map(revision_of).unwrap();
    if let Some(rest) = delta.clone().since(first) {
        assert_eq!((rest.after.revision, rest.end()), (first, end));
        check_round_trip(&rest);
    }
    if delta.after == EMPTY {
        assert!(check_restore(&delta.pack(1).unwrap()));
    }
    Outcome::Accepted
}

/// Decodes a delta with the parser that restores use.
fn collect(packed: &PackedDelta) -> Delta {
    let (mut stream, mut parts, mut events) = (packed.stream().unwrap(), Vec::new(), Vec::new());
    while let Some(item) = stream.next_item().unwrap() {
        match item {
            Item::Event(event) => events.push(event),
            Item::Span(span) => parts.push(Part {
                at_ms: span.at_ms,
                since_ms: span.since_ms,
                events: std::mem::take(&mut events),
                leases: stream.leases().to_vec(),
            }),
        }
    }
    Delta { after: stream.after(), parts }
}

/// Copying, uploading and merging rewrite a delta under a name derived from its content.
fn check_round_trip(delta: &Delta) {
    let id = delta.id(1).to_string().parse().unwrap();
    assert_eq!(Delta::decode(id, &delta.encode()).unwrap(), *delta);
}

/// After the backup of an empty key space, each event becomes a row. Returns `false` if the restore
/// refuses the delta.
fn check_restore(delta: &PackedDelta) -> bool {
    let (disk, restored) = (SimDisk::new(), Path::new("/scratch/restored"));
    disk.create_dir_all("/scratch".as_ref()).unwrap();
    let store = Store::new(Arc::new(disk.clone()), "/b".as_ref(), "c", "0e88c01b-0ee3");
    let manifest = fixture::backup(&disk, &store, &[], EMPTY.revision);
    store.write_packed(delta, "h1").unwrap();
    let end = delta.end();
    if store.unpack_at(&manifest, end.revision, History::Kept, restored).is_err() {
        return false;
    }
    let (facts, _) = read_snapshot(&disk, restored).unwrap();
    assert_eq!((facts.revision, facts.puts), (end.revision, Some(end.puts)));
    assert_eq!(facts.rows, u64::try_from(collect(delta).events().count()).unwrap());
    true
}
