//! Tests of the check before each deletion.

use disk::{Disk as _, sim::SimDisk};

use super::*;
use crate::{Verified, fixture};

const EXPIRED: Reason = Reason::Expired("test");

/// Backups of revisions 2, 5, 8 and 11, of which the first two are verified, and a delta for each revision.
fn store() -> (Store, Vec<BackupId>) {
    let (disk, history) = (SimDisk::new(), fixture::history(&vec![vec![(1, 0, false)]; 12]));
    let (store, first) = fixture::recorded(&disk, &history, 2, 1);
    let later = [5, 8, 11].map(|revision| {
        disk.remove_file("/scratch/base".as_ref()).unwrap();
        fixture::backup(&disk, &store, &history, revision).id
    });
    let backups = [&[first.id][..], &later].concat();
    backups[..2].iter().for_each(|id| store.note_verified(*id, &Verified::new(1)).unwrap());
    (store, backups)
}

fn delta(store: &Store, revision: i64) -> FileId {
    let deltas = store.deltas().unwrap();
    FileId::Delta(deltas.iter().find(|it| it.0.contains(1, revision)).unwrap().0)
}

/// Returns whether the files were deleted. A refusal must leave all of them.
fn delete(store: &Store, files: &[FileId], reason: Reason, verifies: bool) -> bool {
    let deletions = Vec::from_iter(files.iter().map(|&file| Deletion { file, reason }));
    let (before, mut reported) = (store.files().unwrap(), Vec::new());
    let result = store.delete(&deletions, verifies, |it| reported.push(it));
    if let Err(error) = &result {
        assert!(error.get_ref().unwrap().is::<StillNeeded>(), "{error}");
    }
    assert_eq!(store.files().unwrap() == before, result.is_err());
    assert_eq!(reported == deletions, result.is_ok());
    result.is_ok()
}

#[test]
fn the_last_verified_and_the_latest_backup_remain_with_their_deltas() {
    for (reason, backups, last_delta) in [
        (EXPIRED, [true, false, true, false], 5),
        (Reason::Space, [true, false, true, false], 5),
        (Reason::HeldOffHost, [true, true, true, false], 11),
        (Reason::Temporary, [false; 4], 0),
    ] {
        let deleted = [0, 1, 2, 3].map(|index| {
            let (store, backups) = store();
            delete(&store, &[FileId::Backup(backups[index])], reason, true)
        });
        assert_eq!(deleted, backups, "{reason:?}");
        let (store, _) = store();
        for revision in 3..=13 {
            let is_deleted = delete(&store, &[delta(&store, revision)], reason, true);
            assert_eq!(is_deleted, revision <= last_delta, "{reason:?}, {revision}");
        }
    }
}

#[test]
fn without_verification_only_the_deltas_after_the_latest_backup_remain() {
    let (store, _) = store();
    assert!(delete(&store, &[delta(&store, 11)], EXPIRED, false));
    assert!(!delete(&store, &[delta(&store, 12)], EXPIRED, false));
}

#[test]
fn nothing_is_deleted_if_the_next_verified_backup_was_lost_after_the_choice() {
    let losses: [fn(&Store, BackupId); 3] = [
        |store, id| store.remove(id).unwrap(),
        |store, id| store.remove_file(&format!("{id}.db.zst")).unwrap(),
        |store, id| store.note_verified(id, &Verified::damaged(2, "flipped".into())).unwrap(),
    ];
    for lose in losses {
        let (store, backups) = store();
        lose(&store, backups[1]);
        assert!(!delete(&store, &[backups[2], backups[0]].map(FileId::Backup), EXPIRED, true));
        assert!(!delete(&store, &[delta(&store, 4)], EXPIRED, true));
    }
}

#[test]
fn a_delta_is_deleted_as_merged_only_if_the_merged_file_exists_and_has_its_revisions() {
    let (store, _) = store();
    let ids = Vec::from_iter(store.deltas().unwrap().into_iter().map(|(id, _)| id));
    let into = DeltaId { after: ids[8].after, ..ids[10] };
    let is_deleted = |id| delete(&store, &[FileId::Delta(id)], Reason::Merged(into), true);
    assert!(!is_deleted(ids[9]));
    disk::replace(&*store.disk, &store.dir().join(into.to_string()), b"merged").unwrap();
    assert_eq!([into, ids[7], ids[9]].map(is_deleted), [false, false, true]);
}
