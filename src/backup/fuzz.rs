//! The fuzz target `delta`. The first line of an input is the delta's name and the rest is its
//! uncompressed content. The target appends the digest.

use std::{path::Path, sync::Arc};

use disk::{Disk, sim::SimDisk};
use fuzzer::Outcome;
use sha2::{Digest, Sha256};

use crate::{
    Delta, DeltaId, History, Position, Store,
    delta::{revision_of, see},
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
    let streamed = crate::PackedDelta::verify(id, zstd::encode_all(&*content, 1).unwrap().into());
    let Ok(delta) = Delta::decode(id, &content) else { return Outcome::Refused };
    if let Ok(streamed) = streamed {
        assert_eq!(streamed.end(), delta.end());
    }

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
        check_restore(&delta);
    }
    Outcome::Accepted
}

/// Copying, uploading and merging rewrite a delta under a name derived from its content.
fn check_round_trip(delta: &Delta) {
    let id = delta.id(1).to_string().parse().unwrap();
    assert_eq!(Delta::decode(id, &delta.encode()).unwrap(), *delta);
}

/// After the backup of an empty key space, each event becomes a row.
fn check_restore(delta: &Delta) {
    let (disk, restored) = (SimDisk::new(), Path::new("/scratch/restored"));
    disk.create_dir_all("/scratch".as_ref()).unwrap();
    let store = Store::new(Arc::new(disk.clone()), "/b".as_ref(), "c", "0e88c01b-0ee3");
    let manifest = fixture::backup(&disk, &store, &[], EMPTY.revision);
    store.add_delta(delta.clone(), 1, "h1").unwrap();
    let end = delta.end();
    store.unpack_at(&manifest, end.revision, History::Kept, restored).unwrap();
    let (facts, _) = read_snapshot(&disk, restored).unwrap();
    assert_eq!((facts.revision, facts.puts), (end.revision, Some(end.puts)));
    assert_eq!(facts.rows, u64::try_from(delta.events().count()).unwrap());
}
