//! `etcd-node image` includes entries that only the last leader has. The stock tools can read the
//! image, and members restored from it start.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    harness::{
        api::Api,
        cluster::Cluster,
        ctl, flip,
        oracle::{self, Kind, Version},
        phrases,
        safety::ensure_safety_eq,
    },
    node::restore::{flags, inspect, ours, run},
};

/// Collects the contents of all files under `directory`.
fn files(directory: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
    for item in fs::read_dir(directory)? {
        let path = item?.path();
        if path.is_dir() {
            files(&path, found)?;
        } else {
            let content = fs::read(&path).with_context(|| path.display().to_string())?;
            found.insert(path, content);
        }
    }
    Ok(())
}

fn image(dir: &Path, end: &str, out: &Path) -> Result<ctl::Said> {
    ours_image(&[
        format!("--data-dir={}", dir.display()),
        format!("--end={end}"),
        format!("--out={}", out.display()),
    ])
}

fn ours_image(arguments: &[String]) -> Result<ctl::Said> {
    run(oracle::server(Kind::Ours)?, &[&["image".to_owned()], arguments].concat())
}

/// Covers safety rule R7 (docs/internals/invariants.md).
#[tokio::test]
async fn a_store_that_fails_its_checksums_is_replaced_by_a_complete_log_or_refused() -> Result<()> {
    for (flags, has_complete_log) in [(&[][..], true), (&["--snapshot-count=5"][..], false)] {
        let mut cluster = Cluster::start(Kind::Ours, 1, flags).await?;
        let node = &mut cluster.nodes[0];
        let mut api = node.api()?;
        api.put("k", flip::GOOD).await?;
        for number in 0..20 {
            api.put(&format!("k{number}"), "v").await?;
        }
        node.stop()?;
        let (dir, file) = (node.data_dir(), node.root().join("image.db"));
        let last = &inspect(&dir)?["last"];
        flip::value(&flip::store(Kind::Ours, &dir))?;
        let made = image(&dir, &format!("{}/{}", last["term"], last["index"]), &file)?;
        if has_complete_log {
            ensure!(made.code == 0, "{made:?}");
            let content = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
            ensure!(content.contains(flip::GOOD) && !content.contains(flip::FLIPPED));
        } else {
            ensure!(
                made.code != 0 && made.err.contains(phrases::node::DAMAGED) && !file.exists(),
                "{made:?}"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn entries_only_on_the_last_leader_survive_a_restore_from_its_image() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("image.db");
    let mut old = Cluster::start(Kind::Ours, 3, &[]).await?;
    let at = old.endpoints();
    let ctl = |arguments: &[&str]| ctl::ok(Version::V35, &at, arguments);
    for number in 0..30 {
        old.nodes[0].api()?.put(&format!("k{number}"), &number.to_string()).await?;
    }
    let lease = ctl(&["lease", "grant", "3600"])?;
    let lease = lease.split_whitespace().nth(1).context("a lease")?.to_owned();
    ctl(&["put", &format!("--lease={lease}"), "leased", "1"])?;
    ctl(&["user", "add", "ann:secret"])?;
    let leader = old.leader().await?;
    let running = image(&old.nodes[leader].data_dir(), "1/1", &file)?;
    ensure!(running.code == 3, "{running:?}");
    let mut alone = Api::with_timeout(&old.nodes[leader].url(), Duration::from_millis(300))?;
    for node in (0..3).filter(|node| *node != leader) {
        old.nodes[node].kill();
    }
    let lost = alone.put("uncommitted", "kept").await;
    ensure!(lost.is_err(), "the write cannot be acknowledged without a quorum");
    old.nodes[leader].kill();

    let dir = old.nodes[leader].data_dir();
    let seen = inspect(&dir)?;
    let number =
        |location: &str| seen.pointer(location).and_then(Value::as_u64).context("a number");
    let (term, last) = (number("/last/term")?, number("/last/index")?);
    ensure!(number("/hard_state/commit")? < last, "the log has a tail: {seen}");
    let (mut before, mut after) = (BTreeMap::new(), BTreeMap::new());
    files(&dir, &mut before)?;
    let other = image(&dir, &format!("{term}/{}", last - 1), &file)?;
    ensure!(other.code == 4 && !file.exists(), "{other:?}");
    let made = image(&dir, &format!("{term}/{last}"), &file)?;
    ensure!(made.code == 0, "{made:?}");
    files(&dir, &mut after)?;
    ensure!(before == after, "the seed's dir stays as it was");

    let made: Value = serde_json::from_str(&made.out)?;
    let status = ["snapshot", "status", &file.display().to_string(), "-w", "json"];
    for (version, tool) in [(Version::V35, "etcdutl"), (Version::V34, "etcdctl")] {
        let output = run(oracle::tool(version, tool)?, &status.map(ToOwned::to_owned))?;
        ensure!(output.code == 0, "{output:?}");
        let status: Value = serde_json::from_str(&output.out)?;
        assert_eq!(status["revision"], made["revision"], "{tool}");
    }
    come_up(&file, made["revision"].as_i64().context("a revision")?).await
}

/// Restores the image into a new three-member cluster and checks its keys.
async fn come_up(file: &Path, revision: i64) -> Result<()> {
    const BUMP: i64 = 1_000_000_000;
    let mut new = Cluster::prepare(&[Kind::Ours, Kind::Ours, Kind::Ours], &[])?;
    for node in &new.nodes {
        let bump = [format!("--bump-revision={BUMP}"), "--mark-compacted".to_owned()];
        let backup = vec![file.display().to_string()];
        let output = ours(&[flags(node, &node.data_dir()), bump.to_vec(), backup].concat())?;
        ensure!(output.code == 0, "{output:?}");
    }
    for node in &mut new.nodes {
        node.start()?;
    }
    new.ready().await?;
    let at = new.endpoints();
    let ctl = |arguments: &[&str]| ctl::ok(Version::V35, &at, arguments);
    ensure_safety_eq!(ctl(&["get", "uncommitted", "--print-value-only"])?.trim(), "kept");
    ensure_safety_eq!(ctl(&["get", "k29", "--print-value-only"])?.trim(), "29");
    ensure!(ctl(&["lease", "list"])?.contains("found 1 leases"));
    ensure!(ctl(&["user", "list"])?.contains("ann"));
    assert_eq!(new.nodes[1].api()?.put("after", "1").await?, revision + BUMP + 1);
    let old = format!("--rev={revision}");
    let watched = ctl::run(Version::V35, &at, &["watch", "k1", &old])?;
    ensure!(format!("{}{}", watched.out, watched.err).contains("compacted"), "{watched:?}");
    Ok(())
}

#[test]
fn invalid_arguments_are_reported() -> Result<()> {
    let text = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
    for (arguments, code, word) in [
        (text(&["--end=1/2", "--out=x"]), 2, phrases::node::required("--data-dir").as_str()),
        (
            text(&["--data-dir=/nowhere", "--out=/nowhere/x"]),
            1,
            phrases::node::NOT_MEMBER_DIRECTORY,
        ),
        (text(&["--data-dir=x", "--end=2", "--out=x"]), 2, "TERM/INDEX"),
        (text(&["--data-dir=x", "--end=1/2"]), 2, "--out"),
        (text(&["--nope"]), 2, "--nope"),
        (
            text(&["--data-dir=/nowhere", "--end=1/2", "--out=/nowhere/x"]),
            1,
            phrases::node::NOT_MEMBER_DIRECTORY,
        ),
        (text(&["--help"]), 0, ""),
    ] {
        let output = ours_image(&arguments)?;
        ensure!(output.code == code && output.err.contains(word), "{arguments:?}: {output:?}");
    }
    Ok(())
}
