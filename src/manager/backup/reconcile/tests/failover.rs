//! Uploads beside a hanging directory or a second uploader.

use super::*;

#[test]
fn a_hanging_directory_is_skipped_until_it_responds() {
    let host = Host::new(12, 3);
    let hung = Store::new(Arc::new(host.disk.clone()), "/hung".as_ref(), "c", "0e88c01b");
    let directories = Directories::new(Duration::from_secs(1));
    let mut uploader = Uploader { directories, ..host.uploader() };
    let (release, blocked) = std::sync::mpsc::sync_channel::<()>(0);
    let error = uploader.directories.call(&hung, 0, move |_| Ok(blocked.recv())).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut);

    let dirs = [hung, host.dir.clone()].map(Directory);
    assert!(uploader.step(&dirs[..1], 1).unwrap_err().to_string().contains("/hung"));
    assert!((0..20).any(|_| !uploader.step(&dirs, 1).unwrap().has_more));
    host.assert_restores(&host.first);
    assert!(uploader.uploaded().warning.unwrap().contains("/hung"));

    drop(release);
    while uploader.directories.is_hung(&dirs[0]) {
        std::thread::yield_now();
    }
    uploader.step(&dirs[..1], 1).unwrap();
    assert_eq!(uploader.uploaded().warning, None);
}

#[test]
fn a_stand_in_deletes_nothing_and_the_leader_does_not_replace_its_upload() {
    let host = Host::new(12, 3);
    let mut leader = host.uploader();
    host.upload(&mut leader).unwrap();
    let second = host.back_up(8);
    host.dir.note_verified(second.id, &Verified::new(2)).unwrap();
    host.state().denied = "put";
    host.step(&mut leader).unwrap_err();
    assert!(leader.transfer.is_some());

    host.state().denied = "";
    host.upload(&mut Uploader { desired: None, ..host.uploader() }).unwrap();
    assert_eq!(host.count("delete"), 0);
    let puts = host.count("put");
    host.upload(&mut leader).unwrap();
    assert_eq!(host.count("put"), puts);
    assert_eq!(host.remote().list_ids().unwrap(), [second.id].into());
}
