//! `Maintenance.Snapshot`: the stock tools restore the snapshot, and stock etcd serves the result.

use std::fs;

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use sha2::{Digest, Sha256};
use wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, RangeRequest, RangeResponse, SnapshotRequest,
};

use crate::{
    harness::{
        api::Api,
        cluster::Cluster,
        ctl, http,
        oracle::{self, Kind, Version},
        reference,
    },
    node::restore::{restore, run},
};

/// Writes hundreds of keys, some with multi-page values, then deletes some and compacts.
async fn fill(api: &mut Api) -> Result<()> {
    for number in 0..600 {
        let length = if number % 50 == 0 { 30_000 } else { number % 300 };
        api.put(&format!("key/{number:05}"), &"v".repeat(length)).await?;
    }
    let gone = DeleteRangeRequest {
        key: b"key/00100".to_vec().into(),
        range_end: b"key/00150".to_vec().into(),
        ..Default::default()
    };
    api.kv.delete_range(gone).await?;
    for number in 0..40 {
        api.put("again", &number.to_string()).await?;
    }
    api.kv.compact(CompactionRequest { revision: 610, physical: true }).await?;
    api.put("last", "1").await?;
    Ok(())
}

/// Reads all keys, omitting the header fields that differ between members.
async fn all(api: &mut Api) -> Result<RangeResponse> {
    let request =
        RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let mut answer = api.kv.range(request).await?.into_inner();
    let revision = answer.header.take().context("a header")?.revision;
    answer.header = Some(wire::etcdserverpb::ResponseHeader { revision, ..Default::default() });
    Ok(answer)
}

#[tokio::test]
async fn stock_tools_restore_a_snapshot_that_stock_etcd_serves() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let mut api = ours.nodes[0].api()?;
    fill(&mut api).await?;
    let (keys, hash) = (all(&mut api).await?, api.hash_kv(0).await?);
    for (saver, server, kind) in [
        (Version::V34, Version::V34, Kind::Real34),
        (Version::V34, Version::V35, Kind::Real35),
        (Version::V35, Version::V34, Kind::Real34),
        (Version::V35, Version::V35, Kind::Real35),
    ] {
        let mut real = Cluster::prepare(&[kind], &[])?;
        let file = real.nodes[0].root().join("backup.db");
        let path = file.to_str().context("a path")?;
        let output = ctl::ok(saver, &ours.nodes[0].url(), &["snapshot", "save", path])?;
        ensure!(output.contains("Snapshot saved at"), "{output}");
        ensure!(fs::metadata(&file)?.len() % 512 == 32, "the hash follows complete pages");
        let status = ["snapshot", "status", path, "-w", "json"].map(str::to_owned);
        let status = run(oracle::tool(server, server.snapshot_tool())?, &status)?;
        ensure!(status.code == 0, "{status:?}");
        let revision = keys.header.as_ref().context("a header")?.revision;
        ensure!(status.out.contains(&format!("\"revision\":{revision},")), "{status:?}");
        restore(&file, &real.nodes[0], &real.nodes[0].data_dir())?;
        real.nodes[0].start()?;
        real.ready().await?;
        let mut restored = real.nodes[0].api()?;
        assert_eq!(all(&mut restored).await?, keys, "saved by {saver:?}, restored by {server:?}");
        assert_eq!(restored.hash_kv(0).await?, hash);
    }
    let leftovers = fs::read_dir(ours.nodes[0].data_dir().join("member/snap"))?.count();
    assert_eq!(leftovers, 1, "the guard alone: a backup leaves no file");
    Ok(())
}

#[tokio::test]
async fn etcdutl_restores_a_snapshot_from_the_json_gateway() -> Result<()> {
    for kind in [Kind::Ours, Kind::Real35] {
        let cluster = Cluster::start(kind, 1, &[]).await?;
        let mut api = cluster.nodes[0].api()?;
        for number in 0..5 {
            api.put(&format!("k{number}"), &"v".repeat(20_000)).await?;
        }
        let (url, body) = (cluster.nodes[0].url(), "Content-Type: application/json\r\n\r\n{}");
        let answer = http::request_with("POST", &url, "/v3/maintenance/snapshot", body)?;
        ensure!(answer.code == 200 && answer.body.lines().count() > 3, "{kind:?}: {answer:?}");
        let mut bytes = Vec::new();
        for line in answer.body.lines() {
            let part: serde_json::Value = serde_json::from_str(line)?;
            let blob = part["result"]["blob"].as_str().with_context(|| line.to_owned())?;
            bytes.extend(BASE64_STANDARD.decode(blob)?);
        }
        let mut real = Cluster::prepare(&[Kind::Real35], &[])?;
        let file = real.nodes[0].root().join("backup.db");
        disk::replace(&disk::RealDisk, &file, &bytes)?;
        // etcdutl checks the SHA-256 at the file's end.
        restore(&file, &real.nodes[0], &real.nodes[0].data_dir())?;
        real.nodes[0].start()?;
        real.ready().await?;
        assert_eq!(all(&mut real.nodes[0].api()?).await?, all(&mut api).await?, "{kind:?}");
    }
    Ok(())
}

/// The raw messages of a snapshot stream.
pub(super) async fn stream_of(api: &mut Api) -> Result<Vec<(u64, Vec<u8>)>> {
    let mut stream = api.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut parts = Vec::new();
    while let Some(part) = stream.message().await? {
        ensure!(part.header.is_none(), "upstream sends none");
        parts.push((part.remaining_bytes, part.blob.to_vec()));
    }
    Ok(parts)
}

#[tokio::test]
async fn snapshot_stream_counts_down_and_ends_with_the_hash() -> Result<()> {
    for kind in [Kind::Ours, reference::kind()] {
        let cluster = Cluster::start(kind, 1, &[]).await?;
        let mut api = cluster.nodes[0].api()?;
        for number in 0..20 {
            api.put(&format!("k{number}"), &"v".repeat(20_000)).await?;
        }
        let mut parts = stream_of(&mut api).await?;
        let (remaining, hash) = parts.pop().context("the hash")?;
        assert_eq!((remaining, hash.len()), (0, 32));
        let total: usize = parts.iter().map(|(_, blob)| blob.len()).sum();
        let mut left = u64::try_from(total)?;
        let mut digest = Sha256::new();
        for (remaining, blob) in &parts {
            left -= u64::try_from(blob.len())?;
            assert_eq!(*remaining, left);
            ensure!(blob.len() == 32 * 1024 || left == 0, "{} bytes", blob.len());
            digest.update(blob);
        }
        assert_eq!((left, digest.finalize().to_vec()), (0, hash));
        ensure!(total > 400_000 && SnapshotRequest {}.encoded_len() == 0);
    }
    Ok(())
}

#[tokio::test]
async fn stalled_snapshot_client_does_not_block_writes() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let mut api = cluster.nodes[0].api()?;
    for number in 0..60 {
        api.put(&format!("k{number}"), &"v".repeat(100_000)).await?;
    }
    // Occupy every backup slot with a client that stops reading.
    let mut slow = Vec::new();
    for _ in 0..4 {
        let mut api = cluster.nodes[0].api()?;
        let mut stream = api.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
        stream.message().await?.context("a first part")?;
        slow.push(stream);
    }
    let mut writer = cluster.nodes[0].api()?;
    let revision = writer.put("written", "meanwhile").await?;
    ensure!(revision > 60);
    drop(slow);
    // Their slots are released immediately.
    let parts = stream_of(&mut writer).await?;
    ensure!(parts.len() > 100, "{} parts", parts.len());
    Ok(())
}
