//! The current node runs on a released node's data (`tests/testdata`), and stores the same data
//! after the same calls.

mod backups;
mod full_stop;
mod interfaces;
mod node_rollback;
mod round_trip;
mod store_format;

use std::{collections::BTreeMap, fs, ops::ControlFlow, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use backend::{Bucket, Inspection};
use disk::RealDisk;
use prost::Message as _;
use wal::{Wal, WalConfig};
use wire::{
    etcdserverpb::{AlarmRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest},
    raftpb::{ConfChange, Entry, EntryType},
    v2pb, walpb,
};

use crate::harness::{cluster::Cluster, hosts::copy_dir, oracle::Kind, wait};

const SOON: Duration = Duration::from_secs(20);
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/testdata/23db566");

/// A member with the name, token and peer URL of the golden data, and so with its IDs. Nothing
/// dials that URL.
fn like_the_kept_one() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &["--snapshot-count=10"])?;
    for (flag, value) in [
        ("--name", "n1"),
        ("--initial-advertise-peer-urls", "http://127.0.0.1:2380"),
        ("--advertise-client-urls", "http://127.0.0.1:2379"),
        ("--initial-cluster", "n1=http://127.0.0.1:2380"),
        ("--initial-cluster-token", "kept"),
    ] {
        cluster.nodes[0].set_flag(flag, value);
    }
    Ok(cluster)
}

/// Values by bucket and key.
type Rows = BTreeMap<(&'static str, Vec<u8>), Vec<u8>>;

/// All rows of a stopped node's store.
fn rows(data_dir: &Path) -> Result<Rows> {
    let store = Inspection::open(&RealDisk, &data_dir.join("member/kv/state.redb"))?;
    let mut rows = Rows::new();
    for bucket in Bucket::ALL {
        store.scan(bucket, &mut |key, value| {
            rows.insert((bucket.name(), key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    Ok(rows)
}

/// The `.snap` files by name.
fn snapshots(data_dir: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for item in fs::read_dir(data_dir.join("member/snap"))? {
        let path = item?.path();
        let name = path.file_name().context("a name")?.to_string_lossy().into_owned();
        found.insert(name, fs::read(path)?);
    }
    Ok(found)
}

/// The WAL entries, with the random request IDs zeroed and [`as_v2`] applied.
fn entries(data_dir: &Path) -> Result<Vec<Entry>> {
    let copy = tempfile::tempdir()?;
    copy_dir(&data_dir.join("member/wal"), copy.path())?;
    let config = WalConfig { background: false, ..WalConfig::default() };
    let start = walpb::Snapshot::default();
    let (_, mut replay) = Wal::open(Arc::new(RealDisk), copy.path(), &start, config)?;
    for entry in &mut replay.entries {
        let payload = entry.data.clone().unwrap_or_default();
        if payload.is_empty() {
            continue;
        }
        entry.data = Some(if entry.r#type() == EntryType::EntryNormal {
            without_id(&payload)?.into()
        } else {
            ConfChange { id: 0, ..ConfChange::decode(payload)? }.encode_to_vec().into()
        });
    }
    Ok(replay.entries)
}

/// The order of a new node's first two proposals: its attributes and the cluster version. Either
/// can come first, which changes the log and the snapshots. Returns `None` until both are logged.
fn first_proposals(data_dir: &Path) -> Result<Option<[String; 2]>> {
    let entries = entries(data_dir)?.into_iter();
    let requests = entries.filter_map(|entry| v2pb::Request::decode(entry.data?).ok());
    let mut ends = requests.filter_map(|request| {
        let (_, end) = request.path.rsplit_once('/')?;
        ["attributes", "version"].contains(&end).then(|| end.to_owned())
    });
    Ok(ends.next().zip(ends.next()).map(<[String; 2]>::from))
}

/// Starts new nodes until one's first proposals are in the same order as the golden data's.
async fn created_like_the_fixture() -> Result<Cluster> {
    let kept = first_proposals(Path::new(RELEASED))?;
    for _ in 0..50 {
        let mut cluster = like_the_kept_one()?;
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        let data_dir = cluster.nodes[0].data_dir();
        let started = wait::until(SOON, "the member has published its attributes", async || {
            first_proposals(&data_dir)?.context("not yet")
        });
        if Some(started.await?) == kept {
            return Ok(cluster);
        }
    }
    bail!("the first proposals never matched the recorded ones")
}

fn without_id(payload: &[u8]) -> Result<Vec<u8>> {
    // Anything else is a v2 request: member attributes or the cluster version.
    let Ok(mut request) = InternalRaftRequest::decode(payload) else {
        let request = v2pb::Request::decode(payload)?;
        return Ok(v2pb::Request { id: 0, ..request }.encode_to_vec());
    };
    request.header.as_mut().context("a header")?.id = 0;
    Ok(as_v2(&request).map_or_else(|| request.encode_to_vec(), |v2| v2.encode_to_vec()))
}

/// The v2 request that the release wrote where this build writes a v3 request with the same effect.
fn as_v2(request: &InternalRaftRequest) -> Option<v2pb::Request> {
    let (path, val) = if let Some(set) = &request.cluster_version_set {
        ("/0/version".to_owned(), set.ver.clone())
    } else {
        let set = request.cluster_member_attr_set.as_ref()?;
        let given = set.member_attributes.as_ref()?;
        let val = format!(r#"{{"name":{:?},"clientURLs":{:?}}}"#, given.name, given.client_urls);
        (format!("/0/members/{:x}/attributes", set.member_id), val)
    };
    Some(v2pb::Request { method: "PUT".to_owned(), path, val, ..Default::default() })
}

#[tokio::test]
async fn node_runs_on_a_released_builds_data() -> Result<()> {
    let mut cluster = like_the_kept_one()?;
    copy_dir(Path::new(RELEASED), &cluster.nodes[0].data_dir())?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let mut api = cluster.nodes[0].api()?;
    for number in 0..20 {
        let found = api.get(&format!("k{number}")).await?.kvs;
        let value = found.first().map(|found| String::from_utf8_lossy(&found.value).into_owned());
        let expected = match number {
            3 => None,
            4 => Some("again".to_owned()),
            _ => Some(format!("value {number}")),
        };
        ensure!(value == expected, "k{number}: {value:?}");
    }
    ensure!(api.put("more", "1").await? == 24, "the next revision");
    Ok(())
}

#[tokio::test]
async fn a_node_stores_what_a_released_build_stored() -> Result<()> {
    let mut cluster = created_like_the_fixture().await?;
    let mut api = cluster.nodes[0].api()?;
    // The golden data has this entry from `etcdctl endpoint health`.
    api.maintenance.alarm(AlarmRequest::default()).await?;
    for number in 0..20 {
        api.put(&format!("k{number}"), &format!("value {number}")).await?;
    }
    api.kv.delete_range(DeleteRangeRequest { key: "k3".into(), ..Default::default() }).await?;
    api.put("k4", "again").await?;
    api.kv.compact(CompactionRequest { revision: 12, physical: true }).await?;
    cluster.nodes[0].stop()?;
    let (kept, today) = (Path::new(RELEASED), cluster.nodes[0].data_dir());
    let (written, before) = (entries(&today)?, entries(kept)?);
    assert_eq!(written.len(), before.len());
    for (written, before) in written.iter().zip(&before) {
        assert_eq!(written, before);
    }
    assert_eq!(snapshots(&today)?, snapshots(kept)?);
    let mut rows_today = rows(&today)?;
    // The release had no auth support. Like etcd, the current node writes an auth revision at its
    // first start.
    rows_today.remove(&("auth", b"authRevision".to_vec())).context("the auth revision")?;
    assert_eq!(rows_today, rows(kept)?);
    Ok(())
}
