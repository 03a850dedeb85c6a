//! Uploads and rebuild kits in stores that refuse overwrites and deletions, or archive objects.

use base::certificates::EncryptedCa;

use super::*;
use crate::{KIT_FILE, KITS_KEPT, RebuildKit, is_unusable_kit};

fn encrypting() -> Host {
    let mut host = Host::new(12, 3);
    host.dir = host.dir.with_keyring(Keyring::parse(&generate_key().0).unwrap());
    host
}

/// The clock runs backwards.
fn kit(spec_revision: u64, ca: Option<&str>) -> RebuildKit {
    let ca = ca.map(|it| EncryptedCa {
        fingerprint: it.to_owned(),
        recipients: Vec::new(),
        digest: String::new(),
        data: vec![1],
    });
    RebuildKit { spec_revision, written_ms: 100 - spec_revision, ca, ..RebuildKit::default() }
}

#[test]
fn an_upload_that_is_interrupted_at_any_call_finishes_without_an_overwrite() {
    for calls in 0.. {
        let host = Host::new(12, 3);
        *host.state() = State { is_write_once: true, down_at: Some(calls), ..State::default() };
        host.uploader().try_upload();
        let is_done = host.state().calls.len() < calls;
        host.state().down_at = None;
        host.upload();
        host.assert_restores(&host.first);
        if is_done {
            return;
        }
    }
}

#[test]
fn the_unfinished_upload_of_another_host_is_published_only_if_it_has_the_same_snapshot() {
    for is_same in [true, false] {
        let host = encrypting();
        let (backup, keyring) = (host.back_up(8), host.dir.keyring());
        let own = disk::read(&host.disk, &host.dir.dir().join(backup.file_name())).unwrap();
        let plain = if is_same { keyring.decrypt_bytes(&own).unwrap() } else { vec![0; 9] };
        let key = host.remote().bucket().unwrap().key(&backup.file_name());
        host.state().objects.insert(key, keyring.encrypt_bytes(&plain).unwrap().into());
        host.state().is_write_once = true;
        assert_eq!(host.uploader().try_upload().is_none(), is_same);
        let found = host.remote().find(backup.id).unwrap();
        let is_intact = found.map(|it| host.remote().check(it.whole().unwrap()).is_ok());
        assert_eq!(is_intact, is_same.then_some(true));
    }
}

#[test]
fn a_wrong_delta_that_cannot_be_removed_does_not_stop_uploads() {
    let host = Host::new(12, 3);
    host.state().is_write_once = true;
    let mut uploader = host.upload();
    let name = host.remote().deltas().unwrap()[0].0.to_string();
    let file = host.dir.dir().join(&name);
    host.disk.rename(&file, &file.with_extension("wrong")).unwrap();
    let next = host.back_up(8);
    uploader.upload();
    assert_eq!(uploader.uploaded().backup, Some(next.id));
    assert!(uploader.uploaded().warning.unwrap().contains(&name));
}

#[test]
fn kits_keep_their_order_beside_a_locked_archived_or_later_fixed_file_r15() {
    let host = encrypting();
    let store = host.remote();
    let newest = || store.read_kit().unwrap().unwrap().spec_revision;
    host.state().is_write_once = true;
    store.overwrite_kit(&kit(1, None), "h").unwrap();
    host.state().archived = Some(KIT_FILE.to_owned());
    assert!(is_unusable_kit(&store.read_kit().unwrap_err()));
    store.write_kit(&kit(2, None), "h").unwrap();
    assert_eq!(newest(), 2);
    host.state().archived = None;
    assert_eq!(newest(), 2);
    store.write_kit(&kit(3, None), "h").unwrap();
    assert!(newest() == 3 && !store.kits().unwrap().lacks_copy());

    host.state().archived = Some("kits/0000000002".to_owned());
    let stored = store.kits().unwrap();
    let history = stored.history(None, usize::MAX).unwrap();
    assert!(history.unreadable.is_some());
    assert_eq!(history.kits, [kit(2, None), kit(1, None)]);
    assert!(stored.history(Some("other"), usize::MAX).unwrap().kits.is_empty());
    host.state().denied = "get";
    assert!(stored.history(None, usize::MAX).is_err(), "an outage selects no older kit");

    host.state().denied = "";
    host.state().is_write_once = false;
    store.overwrite_kit(&kit(4, None), "h").unwrap();
    assert_eq!(newest(), 4);
}

#[test]
fn pruning_keeps_the_last_usable_ca_and_revocation_until_they_are_merged() {
    let (store, trusted) = (encrypting().remote(), ["trusted".to_owned()]);
    let revoking = RebuildKit { revoked: ["0a".to_owned()].into(), ..kit(2, None) };
    let mut current = kit(3, Some("retired"));
    let first = [kit(1, Some("trusted")), revoking];
    for next in first.iter().chain([&current; KITS_KEPT + 1]) {
        store.write_kit(next, "h").unwrap();
    }
    let prune = |current: &RebuildKit| {
        store.prune_kits(current, &trusted).unwrap();
        store.bucket().unwrap().join("kits").list().unwrap().objects.len()
    };
    assert_eq!(prune(&current), KITS_KEPT + 2);
    for older in store.kits().unwrap().history(None, usize::MAX).unwrap().kits {
        current.merge(&older, &trusted);
    }
    assert_eq!((&current.ca, &current.revoked), (&first[0].ca, &first[1].revoked));
    store.write_kit(&current, "h").unwrap();
    assert_eq!(prune(&current), KITS_KEPT);
}
