//! Uploads beside a hanging directory or a second uploader.

use super::*;

#[test]
fn uploads_continue_from_another_directory_when_a_hanging_one_leaves_the_settings() {
    let host = Host::new(12, 3);
    let hung = Store::new(Arc::new(host.disk.clone()), "/hung".as_ref(), "c", "0e88c01b");
    Driver::refill(&hung, std::slice::from_ref(&host.dir), 12).run(1);
    let mut uploader = host.uploader();
    uploader.settings.locations.insert(0, (hung, Duty::Owner));
    uploader.holds = |task| matches!(&task.action, Action::Copy { transfer, .. } if transfer.from.dir().starts_with("/hung"));
    assert_eq!(uploader.run(10).uploaded().backup, None);
    uploader.settings.locations.remove(0);
    uploader.run(1);
    host.assert_restores(&host.first);
}

#[test]
fn a_stand_in_deletes_nothing_and_the_leader_does_not_replace_its_upload() {
    let host = Host::new(12, 3);
    let mut leader = host.upload();
    let second = host.back_up_verified(8);
    host.state().denied = "put";
    assert!(leader.run_until(1, |it| it.uploaded().failure.is_some()));

    host.state().denied = "";
    let mut stand_in = host.uploader();
    stand_in.settings.locations[1].1 = Duty::StandIn;
    stand_in.upload();
    assert_eq!((stand_in.uploaded().verified, host.count("delete")), (Some(second.id), 0));
    let puts = host.count("put");
    leader.upload();
    assert_eq!(host.count("put"), puts);
    assert_eq!(host.remote().list_ids().unwrap(), [second.id].into());
}
