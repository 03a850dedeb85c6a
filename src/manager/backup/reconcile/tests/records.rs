//! The events and the reported state agree with the files.

use super::*;

/// A host whose disk is so full that it is about to delete its history.
fn short_of_space() -> (Host, Driver, Arc<Task>) {
    let host = Host::new(12, 1);
    let large = host.back_up_much();
    host.dir.remove(host.first.id).unwrap();
    host.back_up_verified(10);
    let mut driver = Driver::refill(&host.dir, &[], 12);
    (driver.settings.rules.keep.last, driver.settings.rules.fit_disk) = (1, true);
    let (directories, free) = (vec![host.dir.dir().to_owned()], base::limits::DISK_RESERVE - 1);
    host.disk.limit_bytes(Some(free));
    driver.settings.volumes = vec![Volume { directories, free, ..Volume::default() }];
    driver.holds = |task| task.action.kind() == Kind::Relieve;
    assert!(driver.run_until(200, |it| it.pending.iter().any(|task| (it.holds)(task))));
    let task = driver.pending.extract_if(.., |it| (driver.holds)(it)).next().unwrap();
    assert_eq!(task.action.deletes()[0], FileId::Backup(large.id));
    (host, driver, task)
}

#[test]
fn a_deletion_for_space_that_fails_halfway_or_loses_its_result_has_its_event_r22() {
    for reported in [0, 1] {
        let (host, mut driver, task) = short_of_space();
        let file = task.action.deletes()[0];
        assert!(driver.events().contains("stopped while it was deleting"));
        assert!(driver.events().contains(&file.to_string()), "a restart finds this record");
        let mut outcome = driver.work(&task);
        assert!(outcome.changes.len() > 1, "{outcome:?}");
        outcome.changes.truncate(reported);
        outcome.error = Some(ErrorKind::TimedOut.into());
        driver.reconciler.finish(&task, outcome);
        driver.settings.volumes.clear();
        let events = driver.run(20).events();
        assert!(
            events.contains(&file.to_string()) && events.contains("revisions 4 to 10"),
            "{events}"
        );
        assert!(events.lines().all(|it| it.contains("of disk space by deleting")), "{events}");
        assert_eq!(host.dir.list().unwrap().len(), 1);
    }
}

#[test]
fn writes_are_not_reported_as_uploaded_after_a_short_clock_jump_and_an_outage() {
    let host = Host::new(12, 3);
    let mut uploader = host.upload();
    let state = host.dir.deltas().unwrap().pop().unwrap().0.end;
    uploader.start_ms += 3_600_000;
    uploader.settings.recorded = Some((state, uploader.wall_ms()));
    assert_eq!(uploader.run(5).uploaded().until_ms, uploader.settings.recorded.map(|it| it.1));
    uploader.start_ms -= 3_600_000;
    let outage_ms = uploader.wall_ms();
    host.state().down_at = Some(0);
    for revision in 13..20 {
        uploader.settings.recorded = Some((BackupId { revision, ..state }, uploader.wall_ms()));
        assert_eq!(uploader.run(10).uploaded().until_ms, Some(outage_ms - 5000));
    }
}

#[test]
fn another_snapshot_with_the_same_id_is_not_marked_as_verified() {
    let other = Host::new(12, 3);
    other.dir.forget_verified(other.first.id).unwrap();
    other.upload();
    let mut host = Host { memory: other.memory, ..Host::new(12, 3) };
    host.history = fixture::history(&vec![vec![(9, 0, false)]; 5]);
    host.dir.remove(host.first.id).unwrap();
    assert_eq!(host.back_up_verified(3).id, other.first.id);
    assert_eq!(host.upload().uploaded().verified, None);
}

#[test]
fn an_emptied_bucket_gets_an_event_and_its_files_again() {
    let host = Host::new(12, 3);
    let mut uploader = host.upload();
    host.state().objects.clear();
    assert!(uploader.run(61).events().contains("are uploaded again"));
    host.assert_restores(&host.first);
}

#[test]
fn a_wrong_delta_is_found_without_an_outvoted_member_and_leaves_every_location() {
    for is_only_in_bucket in [false, true] {
        let (correct, mut host) = (Host::new(12, 3), Host::new(12, 3));
        let id = host.dir.deltas().unwrap()[1].0;
        let mut corrupt = host.dir.read_delta(id).unwrap();
        corrupt.parts[0].events[0].kv.as_mut().unwrap().value = "corrupt".into();
        host.dir.write_delta(&corrupt, 1, "h").unwrap();
        host.upload();
        if is_only_in_bucket {
            host = Host { memory: host.memory, ..Host::new(12, 3) };
        }
        host.disk.create_dir_all(&std::env::temp_dir()).unwrap();
        let other = Store::new(Arc::new(correct.disk.clone()), "/other".as_ref(), "c", "0e88c01b");
        correct.disk.create_dir_all("/other".as_ref()).unwrap();
        correct.disk.rename(correct.dir.dir(), other.dir()).unwrap();
        let mut driver = Driver::refill(&host.dir, std::slice::from_ref(&other), 12);
        driver.settings.locations.push((host.remote(), Duty::Owner));
        assert!(driver.run(30).reconciler.awaited_backup().is_some());
        host.back_up_verified(12);
        driver.reconciler.start_over();
        assert!(driver.run(60).events().contains("which a backup contradicts"));
        assert_eq!(driver.reconciler.dispute(), None);
        let range = crate::RevisionRange { epoch: 1, after: 3, until: 12 };
        let [own, stored, expected] =
            [&host.dir, &host.remote(), &other].map(|it| it.digest(range).unwrap());
        assert!(expected.is_some() && own == expected && stored == expected);
    }
}
