//! Tests both directions on a simulated disk, with power failures, I/O errors and bad input. The
//! system tests run the real etcd versions.

mod fixture;

use std::path::Path;

use backend::Bucket;
use base::{ErrorChain, versions::Release};
use disk::{Open, sim::Fault};

use self::fixture::{APPLIED, Fixture};
use super::{ConvertError, Locked, Owner, to_stock::release_for};
use crate::stock::STORAGE_VERSION;

const DIRECTIONS: [(Owner, Owner); 2] = [(Owner::Stock, Owner::Node), (Owner::Node, Owner::Stock)];

/// Interrupts a conversion at its 1st, 2nd, … step, until it has fewer steps. After each
/// interruption the owner finds all data, and a retry leaves the same files as an undisturbed run.
fn interrupt_everywhere(arm: impl Fn(&Fixture, u64), recover: impl Fn(&Fixture, u64)) {
    // Only a conversion from 3.6 or later writes to the log. An export always does.
    let [(stock, node), _] = DIRECTIONS;
    let (old, new) = (Release::V3_5, Release::V3_7);
    for (from, to, release) in [(stock, node, old), (stock, node, new), (node, stock, new)] {
        let undisturbed = Fixture::new(from, release);
        let content = undisturbed.content();
        undisturbed.hand_to(to).unwrap();
        let (mut step, mut last_failure) = (0, 0);
        // A fault in a clean-up is not an error, so one success does not end the search.
        while step < last_failure + 3 {
            step += 1;
            let case = format!("{from:?} {release}, step {step}");
            let member = Fixture::new(from, release);
            let original = member.read(&member.layout.guard);
            arm(&member, step);
            if member.hand_to(to).is_err() {
                last_failure = step;
            }
            recover(&member, step);
            if member.owner() == from {
                assert!(member.read(&member.layout.guard) == original, "{case}");
            }
            assert_eq!(member.content(), content, "{case}");
            member.hand_to(to).unwrap_or_else(|error| panic!("{case}: {}", ErrorChain(&error)));
            assert_eq!((member.owner(), &member.content()), (to, &content), "{case}");
            let mut paths = member.paths();
            paths.retain(|path| !path.contains(".wal.broken"));
            assert_eq!(paths, undisturbed.paths(), "{case}");
            if from == stock {
                assert!(member.read(&member.layout.archive().join("db")) == original, "{case}");
            }
        }
        // At least the database and the file that decides the owner are written and synced.
        assert!(last_failure >= 2, "the faults had no effect");
    }
}

#[test]
fn power_may_fail_at_any_point_in_either_direction() {
    interrupt_everywhere(
        |member, step| member.sim.power_off_after(step - 1),
        |member, step| member.sim.crash(step),
    );
}

#[test]
fn any_write_may_find_the_disk_full() {
    interrupt_everywhere(
        |member, step| member.sim.fail_write(step, Fault::Enospc),
        |member, _| member.sim.fail_write(0, Fault::Enospc),
    );
}

#[test]
fn any_sync_may_fail() {
    interrupt_everywhere(
        |member, step| member.sim.fail_sync(step, Fault::Eio),
        |member, step| member.sim.crash(step),
    );
}

/// Returns the error of a conversion, after checking that no file has changed.
fn refusal(member: &Fixture, to: Owner) -> ConvertError {
    let before = member.files();
    let error = member.hand_to(to).unwrap_err();
    assert!(member.files() == before, "files changed before: {error}");
    error
}

#[test]
fn too_little_space_is_reported_before_anything_changes() {
    for (from, to) in DIRECTIONS {
        let member = Fixture::new(from, Release::V3_6);
        let used: usize = member.files().iter().map(|(_, content)| content.len()).sum();
        member.sim.limit_bytes(Some(u64::try_from(used).unwrap() + (1 << 20)));
        let operations = member.sim.operations();
        let error = refusal(&member, to);
        assert!(matches!(error, ConvertError::Space { .. }), "{error}");
        // Only the attempt to remove a draft that was never created counts.
        assert!(member.sim.operations() <= operations + 1, "something was written");
    }
}

/// Overwrites every occurrence of `text` in a file.
fn overwrite(member: &Fixture, path: &Path, text: &[u8]) {
    let mut content = member.read(path);
    let found = content.windows(text.len()).enumerate().filter(|(_, window)| *window == text);
    let found: Vec<usize> = found.map(|(at, _)| at).collect();
    assert!(!found.is_empty(), "{} lacks the text", path.display());
    for at in found {
        content[at..at + text.len()].fill(0xff);
    }
    disk::replace(&*member.disk, path, &content).unwrap();
}

#[test]
fn damage_is_reported_before_anything_changes() {
    let segment = Path::new("/wal/0000000000000000-0000000000000000.wal");
    for (from, to) in DIRECTIONS {
        let member = Fixture::new(from, Release::V3_5);
        overwrite(&member, segment, b"key10");
        assert!(matches!(refusal(&member, to), ConvertError::Damaged(_)), "the log");
    }

    let member = Fixture::new(Owner::Stock, Release::V3_5);
    member.disk.open(&member.layout.guard, Open::Write).unwrap().set_len(3 * 4096).unwrap();
    assert!(matches!(refusal(&member, Owner::Node), ConvertError::Damaged(_)), "truncated");

    // The pages are intact, but a row cannot be decoded.
    let member = Fixture::new(Owner::Stock, Release::V3_5);
    overwrite(&member, &member.layout.guard, b"\x0a\x05key10");
    assert!(matches!(refusal(&member, Owner::Node), ConvertError::Damaged(_)), "a row");

    let member = Fixture::new(Owner::Node, Release::V3_5);
    overwrite(&member, &member.layout.store, b"stored value");
    assert!(matches!(refusal(&member, Owner::Stock), ConvertError::Unrepaired { .. }));
}

/// Covers safety rule R3 (docs/internals/invariants.md).
#[test]
fn a_running_or_fenced_member_is_refused() {
    for (from, to) in DIRECTIONS {
        let member = Fixture::new(from, Release::V3_5);
        let segment = Path::new("/wal/0000000000000000-0000000000000000.wal");
        for held in [segment, &member.layout.lock] {
            let _lock = member.disk.lock(held).unwrap();
            assert!(matches!(refusal(&member, to), ConvertError::InUse { .. }));
        }
        disk::replace(&*member.disk, Path::new("/data/proxy"), b"").unwrap();
        assert!(matches!(refusal(&member, to), ConvertError::Guarded { .. }));
    }
}

#[test]
fn a_later_storage_version_is_refused() {
    let member = Fixture::new(Owner::Stock, Release::v3(8));
    assert!(matches!(refusal(&member, Owner::Node), ConvertError::Version(_)));
}

#[test]
fn an_export_has_the_rows_of_its_version_and_a_snapshot_with_the_configuration() {
    for release in Release::KNOWN {
        let member = Fixture::new(Owner::Node, release);
        member.hand_to(Owner::Stock).unwrap();
        let storage = (release >= Release::V3_6).then(|| format!("{release}.0").into_bytes());
        assert_eq!(member.meta(STORAGE_VERSION), storage, "{release}");
        assert_eq!(member.meta(b"term").is_some(), release >= Release::V3_5, "{release}");
        let mark = wal::snapshot_marks(&*member.disk, &member.layout.wal).unwrap().pop().unwrap();
        let members = mark.conf_state.unwrap();
        assert_eq!((mark.index, mark.term), (APPLIED, 2), "{release}");
        assert_eq!((members.voters, members.learners), (vec![1, 2], vec![3]), "{release}");
    }
}

#[test]
fn the_members_of_etcd_3_7_are_found_without_a_snap_file() {
    let member = Fixture::new(Owner::Node, Release::V3_7);
    member.hand_to(Owner::Stock).unwrap();
    let file = member.layout.snap.join("0000000000000002-0000000000000014.snap");
    member.disk.remove_file(&file).unwrap();
    member.hand_to(Owner::Node).unwrap();
    let snapshot = member.log().snapshot.unwrap();
    let members = snapshot.metadata.conf_state;
    assert_eq!((members.voters, members.learners), (vec![1, 2], vec![3]));
    let v2 = state::membership::Projection::from_snapshot(&snapshot.data.unwrap()).unwrap();
    assert_eq!((v2.members().len(), v2.version().as_deref()), (3, Some("3.7.0")));
}

#[test]
fn only_a_3_3_cluster_has_members_that_must_be_stopped() {
    for (release, others) in [(Release::V3_3, 2), (Release::V3_4, 0)] {
        let member = Fixture::new(Owner::Stock, release);
        let before = member.files();
        let stopped = Locked::new(&member.disk, &member.layout).unwrap().read().unwrap();
        assert_eq!(stopped.stage().unwrap().must_be_stopped().len(), others);
        assert!(member.files() == before, "an abandoned conversion leaves files");
    }
}

/// Returns a member whose log begins at [`APPLIED`], and whose database at `member/snap/db` is
/// empty. The current database is returned too.
fn with_old_database() -> (Fixture, Vec<u8>) {
    let member = Fixture::new(Owner::Node, Release::V3_5);
    member.hand_to(Owner::Stock).unwrap();
    let current = member.read(&member.layout.guard);
    member.disk.remove_file(&member.layout.guard).unwrap();
    let mut writer = bolt::Writer::create(&*member.disk, &member.layout.guard).unwrap();
    writer.bucket(Bucket::Meta.name().as_bytes()).unwrap();
    writer.finish().unwrap();
    (member, current)
}

#[test]
fn a_received_snapshot_that_was_not_installed_is_used_in_either_direction() {
    let content = Fixture::new(Owner::Node, Release::V3_5).content();
    let (member, current) = with_old_database();
    assert!(matches!(refusal(&member, Owner::Node), ConvertError::Damaged(_)));
    disk::replace(&*member.disk, &member.layout.received(APPLIED), &current).unwrap();
    member.hand_to(Owner::Node).unwrap();
    assert_eq!(member.content(), content);

    member.disk.remove_file(&member.layout.store).unwrap();
    member.hand_to(Owner::Stock).unwrap();
    assert_eq!(member.content(), content);
}

/// Covers safety rule R17 (docs/internals/invariants.md).
#[test]
fn a_stale_database_that_was_copied_back_never_replaces_the_store() {
    let (member, _) = with_old_database();
    member.disk.create_dir_all(&member.layout.kv).unwrap();
    let archived = member.layout.archive().join("state.redb");
    member.disk.rename(&archived, &member.layout.store).unwrap();
    for to in [Owner::Node, Owner::Stock] {
        assert!(matches!(refusal(&member, to), ConvertError::Stale { .. }));
    }
}

#[test]
fn stock_etcd_must_have_the_clusters_version_or_the_next() {
    let written = |cluster: Option<u32>, program: Option<u32>| {
        release_for(cluster.map(Release::v3), program.map(Release::v3)).ok().map(|it| it.minor)
    };
    assert_eq!(written(Some(6), None), Some(6));
    assert_eq!([4, 5, 6, 7].map(|it| written(Some(5), Some(it))), [None, Some(5), Some(5), None]);
    assert_eq!([written(None, None), written(Some(0), Some(7))], [Some(5), Some(7)]);
}

#[test]
fn stale_member_rows_of_etcd_3_6_do_not_change_the_quorum() {
    let mut rows = backend::WriteBatch::default();
    for (id, is_learner) in [(2, true), (9, false)] {
        let row = format!(
            r#"{{"id":{id},"peerURLs":["http://127.0.0.1:{id}"],"isLearner":{is_learner}}}"#
        );
        rows.put(Bucket::Members, id.to_string(), row);
    }
    let member = Fixture::with_rows(Owner::Stock, Release::V3_6, rows);
    member.hand_to(Owner::Node).unwrap();
    let members = member.log().snapshot.unwrap().metadata.conf_state;
    assert_eq!((members.voters, members.learners), (vec![1, 2], vec![3]));
}
