//! Uploads while a listing is blocked, and the cost of listings.

use super::*;

fn lists_bucket(task: &Task) -> bool {
    task.at.store.is_object_store() && task.action.kind() == Kind::List
}

#[test]
fn new_deltas_are_sent_once_while_the_first_listing_is_blocked() {
    let earlier = Host::new(12, 3);
    earlier.upload();
    let host = Host { memory: earlier.memory, ..Host::new(20, 3) };
    let mut uploader = host.uploader();
    uploader.holds = lists_bucket;
    assert!(uploader.run(2).uploaded().listing.is_none());
    host.assert_restores(&host.first);
    let puts = host.count("put");
    uploader.holds = |_| false;
    assert!(uploader.run(2).uploaded().listing.is_some());
    assert_eq!(host.count("put"), puts);
}

#[test]
fn a_blocked_listing_defers_pruning_and_hides_no_outage() {
    let host = Host::new(12, 3);
    let mut uploader = host.upload();
    let second = host.back_up_verified(8);
    uploader.holds = lists_bucket;
    host.state().denied = "get";
    assert!(uploader.try_upload().is_some());
    host.state().denied = "";
    uploader.upload();
    assert_eq!((uploader.uploaded().verified, host.count("delete")), (Some(second.id), 0));
    uploader.holds = |_| false;
    uploader.run(1);
    assert_eq!(host.remote().list_ids().unwrap(), [second.id].into());
}

#[test]
fn a_listing_reads_only_the_latest_and_the_changed_manifests() {
    let host = Host::new(12, 3);
    let mut uploader = host.uploader();
    uploader.settings.rules.keep.last = 20;
    for at_s in 100..114 {
        let draft = Manifest { id: BackupId { at_s, ..host.first.id }, ..host.first.clone() };
        host.dir.put("/scratch/base".as_ref(), draft, "h1").unwrap();
    }
    uploader.upload();
    let mut backups_read = |depth| {
        host.state().calls.clear();
        uploader.reconciler.relist(depth);
        uploader.run(1);
        host.count("get") / 2
    };
    assert_eq!([Depth::Latest, Depth::Latest, Depth::All].map(&mut backups_read), [15, 10, 15]);
    let old = BackupId { at_s: 100, ..host.first.id };
    host.remote().note_verified(old, &Verified::damaged(1, "flipped".to_owned())).unwrap();
    backups_read(Depth::Latest);
    assert_eq!(host.remote().find(old).unwrap().unwrap().fault, None, "it is sent again");
}

#[test]
fn an_inventory_takes_one_listing() {
    let host = Host::new(12, 3);
    ListedLocation::list(host.remote()).unwrap();
    assert_eq!(host.count("list"), 1);
}
