//! Tests upgrades of a member that has API v2 data.

use prost::Message as _;
use wire::v2pb;

use super::*;

const UPGRADE: &str = "--etcd-version=3.6";

/// Returns the disk of a stopped 3.5 member whose log has these committed v2 requests.
async fn member_with(requests: &[(&str, &str)]) -> SimDisk {
    let disk = SimDisk::new();
    let mut started = start_on(&disk, &[]).await.unwrap();
    let mut entries = Vec::new();
    for (index, &(method, path)) in (2..).zip(requests) {
        let (method, path) = (method.to_owned(), path.to_owned());
        let request = v2pb::Request { id: index, method, path, ..Default::default() };
        entries.push(raftpb::Entry { data: Some(request.encode_to_vec().into()), ..entry(index) });
    }
    let state = raftpb::HardState { term: 2, vote: 0, commit: entries.last().unwrap().index };
    started.parts.durable.wal.append(&entries, Some(&state), true).unwrap();
    end(started);
    disk
}

#[tokio::test]
async fn v2_data_stops_an_upgrade_to_3_6_unless_the_check_is_skipped() {
    for (path, name) in [("/1/flannel/net", "\"/flannel\""), ("/2/users/app", "\"users/app\"")] {
        let disk = member_with(&[("PUT", path)]).await;
        let error = start_on(&disk, &[UPGRADE]).await.unwrap_err().to_string();
        assert!(error.contains(name), "{error}");
        for advice in ["--etcd-version=3.5", "--v2-deprecation=write-only-skip-check"] {
            assert!(error.contains(advice), "{error}");
            let flags = [UPGRADE, advice];
            end(start_on(&disk, &flags).await.unwrap());
        }
    }
}

#[tokio::test]
async fn deleted_v2_keys_do_not_stop_an_upgrade() {
    let disk = member_with(&[("PUT", "/1/key"), ("DELETE", "/1/key")]).await;
    end(start_on(&disk, &[UPGRADE]).await.unwrap());
}
