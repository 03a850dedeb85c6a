//! Uploads while a listing is blocked.

use super::*;

fn await_listing_call(host: &Host) {
    while host.count("list") == 0 {
        std::thread::yield_now();
    }
}

fn finish_listing(uploader: &mut Uploader) {
    while uploader.listing.is_some() {
        uploader.update_listing().unwrap();
        std::thread::yield_now();
    }
}

#[test]
fn one_step_sends_new_deltas_while_a_listing_is_blocked() {
    for (is_restarted, old_deltas) in [(false, 3000), (true, 10)] {
        let earlier = Host::new(12, 3);
        let mut uploader = earlier.uploader();
        earlier.upload(&mut uploader).unwrap();
        let host = Host { memory: earlier.memory, ..Host::new(20, 3) };
        if is_restarted {
            uploader = host.uploader();
        }
        let old = (1..=old_deltas).map(|after| {
            let end = BackupId { epoch: 0, revision: after + 1, at_s: 1 };
            let id = DeltaId { end, after, is_encrypted: false };
            (format!("c-0e88c01b/{id}"), Bytes::from_static(b"old"))
        });
        host.state().objects.extend(old);
        host.state().calls.clear();
        let gate = host.state().listing_gate.clone();
        let blocked = gate.lock();
        uploader.listing_wait = Duration::ZERO;
        uploader.refresh();
        uploader.update_listing().unwrap();
        await_listing_call(&host);

        host.step(&mut uploader).unwrap();
        assert_eq!(uploader.uploaded().restorable_to.unwrap().revision, 20);
        assert_eq!(uploader.inventory().is_none(), is_restarted);

        let puts = host.count("put");
        drop(blocked);
        finish_listing(&mut uploader);
        assert!(uploader.deltas.len() > usize::try_from(old_deltas).unwrap());
        host.state().denied = "delete";
        host.state().refusal = Some(Refusal::Denied);
        host.step(&mut uploader).unwrap();
        assert_eq!((host.count("list"), host.count("put")), (1, puts));
        host.state().objects.retain(|_, content| *content != "old");
        host.assert_restores(&host.first);
    }
}

#[test]
fn a_blocked_listing_defers_pruning_and_hides_no_outage() {
    let host = Host::new(12, 3);
    let mut uploader = host.uploader();
    host.upload(&mut uploader).unwrap();
    let second = host.back_up(8);
    host.dir.note_verified(second.id, &Verified::new(2)).unwrap();
    let gate = host.state().listing_gate.clone();
    let blocked = gate.lock();
    uploader.listing_wait = Duration::ZERO;
    uploader.refresh();
    host.upload(&mut uploader).unwrap();
    assert_eq!((uploader.uploaded().verified, host.count("delete")), (Some(second.id), 0));

    host.state().denied = "get";
    uploader.refresh();
    host.step(&mut uploader).unwrap_err();
    host.step(&mut uploader).unwrap_err();

    host.state().denied = "";
    drop(blocked);
    finish_listing(&mut uploader);
    uploader.listing_wait = Duration::MAX;
    host.upload(&mut uploader).unwrap();
    assert_eq!(host.remote().list_ids().unwrap(), [second.id].into());
}

#[test]
fn a_listing_reads_only_the_latest_and_the_changed_manifests() {
    let host = Host::new(12, 3);
    let mut uploader = Uploader { desired: None, ..host.uploader() };
    for at_s in 100..114 {
        let draft = Manifest { id: BackupId { at_s, ..host.first.id }, ..host.first.clone() };
        host.dir.put("/scratch/base".as_ref(), draft, "h1").unwrap();
    }
    host.upload(&mut uploader).unwrap();
    let mut backups_read = |start: fn(&mut Uploader)| {
        host.state().calls.clear();
        start(&mut uploader);
        uploader.update_listing().unwrap();
        host.count("get") / 2
    };
    assert_eq!(backups_read(Uploader::refresh), 15);
    assert_eq!(backups_read(Uploader::refresh), 10);
    assert_eq!(backups_read(Uploader::reread), 15);
    let old = BackupId { at_s: 100, ..host.first.id };
    host.remote().note_verified(old, &Verified::damaged(1, "flipped".to_owned())).unwrap();
    assert_eq!(backups_read(Uploader::refresh), 11);
    assert!(uploader.backups[&old].fault.is_some());
}

#[test]
fn an_inventory_takes_one_listing() {
    let host = Host::new(12, 3);
    ListedLocation::list(host.remote()).unwrap();
    assert_eq!(host.count("list"), 1);
}
