//! `etcd-node restore` and the stock tools restore one snapshot into members of the same cluster.
//! It can also restore from a stopped member's data directory.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    api::Api,
    cluster::{Cluster, Node},
    ctl::{self, Said},
    oracle::{self, Kind, Version},
    phrases,
    safety::ensure_safety_eq,
    skip, wait,
};

#[expect(clippy::disallowed_methods, reason = "the tests start the programs under test")]
pub(crate) fn run(program: PathBuf, arguments: &[String]) -> Result<Said> {
    let output = Command::new(program).env_clear().env("ETCDCTL_API", "3").args(arguments).output();
    Ok(output.context("run a tool")?.into())
}

pub(crate) fn ours(arguments: &[String]) -> Result<Said> {
    let restore = [&["restore".to_owned()], arguments].concat();
    run(oracle::server(Kind::Ours)?, &restore)
}

/// The restore flags for this node.
pub(crate) fn flags(node: &Node, dir: &Path) -> Vec<String> {
    vec![
        format!("--data-dir={}", dir.display()),
        format!("--name={}", node.name),
        format!("--initial-cluster={}", node.flag("--initial-cluster")),
        format!("--initial-cluster-token={}", node.flag("--initial-cluster-token")),
        format!("--initial-advertise-peer-urls={}", node.peer_url()),
    ]
}

/// Restores a snapshot into `dir` for this node, with the tool of its kind.
pub(crate) fn restore(backup: &Path, node: &Node, dir: &Path) -> Result<()> {
    let backup = backup.display().to_string();
    let words = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
    let printed = match node.kind.version() {
        None => ours(&[flags(node, dir), vec![backup]].concat())?,
        Some(version) => run(
            oracle::tool(version, version.snapshot_tool())?,
            &[words(&["snapshot", "restore", &backup]), flags(node, dir)].concat(),
        )?,
    };
    ensure!(printed.code == 0, "{:?}: {printed:?}", node.kind);
    Ok(())
}

pub(crate) fn inspect(dir: &Path) -> Result<Value> {
    let arguments = ["inspect".to_owned(), "--json".to_owned(), dir.display().to_string()];
    let printed = run(oracle::server(Kind::Ours)?, &arguments)?;
    ensure!(printed.code == 0, "{printed:?}");
    Ok(serde_json::from_str(&printed.out)?)
}

/// Saves a snapshot with keys, a lease, a user and a role, and auth disabled. Returns its path and
/// revision.
async fn backup(kind: Kind, directory: &Path) -> Result<(PathBuf, i64)> {
    let cluster = Cluster::start(kind, 1, &[]).await?;
    let at = cluster.endpoints();
    let ctl = |arguments: &[&str]| ctl::ok(Version::V35, &at, arguments);
    for number in 0..60 {
        cluster.nodes[0].api()?.put(&format!("k{}", number % 40), &number.to_string()).await?;
    }
    let lease = ctl(&["lease", "grant", "3600"])?;
    let lease = lease.split_whitespace().nth(1).context("a lease")?;
    ctl(&["put", &format!("--lease={lease}"), "leased", "1"])?;
    ctl(&["del", "k7"])?;
    ctl(&["role", "add", "reader"])?;
    ctl(&["user", "add", "ann:secret"])?;
    let file = directory.join(format!("{kind:?}.snapshot"));
    ctl(&["snapshot", "save", &file.display().to_string()])?;
    let header = cluster.nodes[0].api()?.get("k0").await?.header;
    Ok((file, header.context("a header")?.revision))
}

#[tokio::test]
async fn members_restored_by_etcd_node_and_stock_tools_form_one_cluster() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for saver in [Kind::Ours, Kind::Real34, Kind::Real35] {
        let (file, revision) = backup(saver, directory.path()).await?;
        let mut cluster = Cluster::prepare(&[Kind::Ours, Kind::Real35, Kind::Ours], &[])?;
        for node in &cluster.nodes {
            restore(&file, node, &node.data_dir())?;
        }
        // The stock tool must produce the same IDs, log and store.
        let reference = directory.path().join(format!("reference-{saver:?}"));
        restore(&file, &cluster.nodes[1], &reference)?;
        let (own, theirs) = (inspect(&cluster.nodes[0].data_dir())?, inspect(&reference)?);
        for same in
            ["/cluster_id", "/last", "/hard_state", "/start", "/applied", "/backend/revision"]
        {
            assert_eq!(own.pointer(same), theirs.pointer(same), "{saver:?} {same}");
        }
        assert_eq!(own["membership"]["members"], theirs["membership"]["members"], "{saver:?}");
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.ready().await?;
        let at = cluster.endpoints();
        let ctl = |arguments: &[&str]| ctl::ok(Version::V35, &at, arguments);
        assert_eq!(cluster.nodes[0].api()?.put("after", "1").await?, revision + 1, "{saver:?}");
        ensure_safety_eq!(ctl(&["get", "k5", "--print-value-only"])?.trim(), "45");
        assert_eq!(ctl(&["get", "k7"])?.trim(), "");
        let listed = ctl::ok(Version::V35, &cluster.nodes[1].url(), &["lease", "list"])?;
        ensure!(listed.contains("found 1 leases"), "{saver:?}: {listed}");
        ensure!(ctl(&["user", "list"])?.contains("ann"), "{saver:?}");
        ensure!(ctl(&["role", "list"])?.contains("reader"), "{saver:?}");
        wait::until(crate::harness::cluster::READY, "all have the same", async || {
            let mut hashes = Vec::new();
            for node in &cluster.nodes {
                hashes.push(node.api()?.hash_kv(revision).await?);
            }
            ensure!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
            Ok::<_, anyhow::Error>(())
        })
        .await
        .with_context(|| format!("{saver:?}"))?;
    }
    Ok(())
}

/// Clients of the old cluster never see the revision decrease, and their old revisions are reported
/// as compacted.
#[tokio::test]
async fn a_bumped_revision_is_compacted_up_to_there() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (file, revision) = backup(Kind::Real35, directory.path()).await?;
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[])?;
    let node = &mut cluster.nodes[0];
    let bump = ["--bump-revision=1000000".to_owned(), "--mark-compacted".to_owned()];
    let printed = ours(
        &[flags(node, &node.data_dir()), bump.to_vec(), vec![file.display().to_string()]].concat(),
    )?;
    ensure!(printed.code == 0, "{printed:?}");
    // A joining member is sent a snapshot, because the log lacks the restored state.
    node.start()?;
    cluster.ready().await?;
    let at = cluster.endpoints();
    assert_eq!(cluster.nodes[0].api()?.put("after", "1").await?, revision + 1_000_001);
    let old = ctl::run(Version::V35, &at, &["get", "k5", &format!("--rev={revision}")])?;
    ensure!(old.err.contains("compacted"), "{old:?}");
    let now = ctl::ok(Version::V35, &at, &["get", "--prefix", "", "--count-only", "-w=fields"])?;
    ensure!(now.contains("\"Count\" : 41"), "39 keys, the leased and the new one: {now}");
    Ok(())
}

/// Entries that only the last leader has are restored, committed or not, for either implementation
/// and any kind of exit.
#[tokio::test]
async fn stopped_members_dir_is_restored_including_its_wal() -> Result<()> {
    for kind in [Kind::Ours, Kind::Real34, Kind::Real35] {
        let mut old = Cluster::start(kind, 3, &["--snapshot-count=20"]).await?;
        for number in 0..70 {
            old.nodes[0].api()?.put(&format!("k{}", number % 50), &number.to_string()).await?;
        }
        ctl::ok(Version::V35, &old.endpoints(), &["lease", "grant", "3600"])?;
        let leader = old.leader().await?;
        let mut alone = Api::with_timeout(&old.nodes[leader].url(), Duration::from_millis(300))?;
        let dir = old.nodes[leader].data_dir();
        let mut new = Cluster::prepare(&[Kind::Ours, Kind::Ours, Kind::Ours], &[])?;
        let make = |node: &Node| {
            ours(&[flags(node, &node.data_dir()), vec![dir.display().to_string()]].concat())
        };
        let running = make(&new.nodes[0])?;
        ensure!(
            running.code == 1 && running.err.contains(phrases::node::IN_USE),
            "{kind:?}: {running:?}"
        );
        for node in (0..3).filter(|node| *node != leader) {
            old.nodes[node].kill();
        }
        let lost = alone.put("uncommitted", "kept").await;
        ensure!(lost.is_err(), "the write cannot be acknowledged without a quorum");
        old.nodes[leader].kill();
        for node in &mut new.nodes {
            let printed = make(node)?;
            ensure!(printed.code == 0, "{kind:?}: {printed:?}");
            node.start()?;
        }
        new.ready().await?;
        let at = new.endpoints();
        let ctl = |arguments: &[&str]| ctl::ok(Version::V35, &at, arguments);
        ensure_safety_eq!(
            ctl(&["get", "uncommitted", "--print-value-only"])?.trim(),
            "kept",
            "{kind:?}"
        );
        ensure_safety_eq!(ctl(&["get", "k19", "--print-value-only"])?.trim(), "69", "{kind:?}");
        ensure!(ctl(&["lease", "list"])?.contains("found 1 leases"), "{kind:?}");
        assert_eq!(new.nodes[1].api()?.put("after", "1").await?, 73, "{kind:?}: 71 puts before");
    }
    Ok(())
}

/// Root restores the data, and the member runs as another user.
#[test]
fn restored_files_belong_to_the_owner_of_the_directory_or_its_parent() -> Result<()> {
    const ACCOUNT: u32 = 54321;
    skip::unless_root()?;
    let directory = tempfile::tempdir()?;
    let at = |name: &str| directory.path().join(name);
    for name in ["there", "above"] {
        fs::create_dir_all(at(name))?;
        chown(at(name), Some(ACCOUNT), Some(ACCOUNT))?;
    }
    let backup = "src/shared/bolt/testdata/etcd-3.5.1.snapshot".to_owned();
    for (data, wal) in [("there", "above/logs/1"), ("above/new/2", "above/new/2/member/wal")] {
        let dirs = [
            format!("--data-dir={}", at(data).display()),
            format!("--wal-dir={}", at(wal).display()),
        ];
        let printed = ours(&[dirs.to_vec(), vec![backup.clone()]].concat())?;
        ensure!(printed.code == 0, "{printed:?}");
    }
    let mut directories = vec![at("there"), at("above")];
    let mut count = 0;
    while let Some(next) = directories.pop() {
        for item in fs::read_dir(next)? {
            let (path, found) = {
                let item = item?;
                (item.path(), item.metadata()?)
            };
            assert_eq!((found.uid(), found.gid()), (ACCOUNT, ACCOUNT), "{}", path.display());
            count += 1;
            directories.extend(found.is_dir().then_some(path));
        }
    }
    ensure!(count > 15, "both dirs were made: {count}");
    Ok(())
}

#[test]
fn existing_targets_and_damaged_sources_are_refused_cleanly() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let at = |name: &str| directory.path().join(name);
    let file = Path::new("src/shared/bolt/testdata/etcd-3.5.1.snapshot");
    let backup = file.display().to_string();
    let dir = |name: &str| format!("--data-dir={}", at(name).display());
    let mut damaged = fs::read(file)?;
    damaged[5000] ^= 1;
    write(&at("damaged"), &damaged)?;
    write(&at("bare"), &fs::read(file)?[..damaged.len() - 32])?;
    write(&at("short"), &damaged[..10_000])?;
    fs::create_dir_all(at("full/x"))?;
    fs::create_dir_all(at("wal"))?;
    let path = |name: &str| at(name).display().to_string();
    for (arguments, code, word) in [
        (vec![dir("full"), backup.clone()], 1, phrases::node::NOT_EMPTY),
        (vec![dir("a"), format!("--wal-dir={}", at("wal").display()), backup.clone()], 1, "exists"),
        (vec![dir("a"), path("damaged")], 1, "expected sha256"),
        (vec![dir("a"), path("bare")], 1, "snapshot missing hash"),
        (vec![dir("a"), "--skip-hash-check".to_owned(), path("short")], 1, "truncated"),
        (vec![dir("a"), path("absent")], 1, "open"),
        (vec![dir("a"), path("full")], 1, phrases::node::NOT_MEMBER_DIRECTORY),
        (
            vec![dir("a"), "--source-wal-dir=x".to_owned(), backup.clone()],
            1,
            phrases::node::NOT_DATA_DIRECTORY,
        ),
        (vec![dir("a"), "--name=x".to_owned(), backup.clone()], 1, "couldn't find local name"),
        (vec![dir("a"), "--mark-compacted".to_owned(), backup.clone()], 2, "--bump-revision"),
        (vec![dir("a"), "--bump-revision=5".to_owned(), backup.clone()], 2, "--mark-compacted"),
        (vec![dir("a"), "--nope".to_owned(), backup.clone()], 2, "--nope"),
        (vec![dir("a")], 2, &phrases::node::required("SOURCE")),
    ] {
        let printed = ours(&arguments)?;
        ensure!(printed.code == code && printed.err.contains(word), "{arguments:?}: {printed:?}");
        ensure!(!fs::exists(at("a"))?, "{arguments:?}: nothing is made");
    }
    let printed = ours(&[dir("bare-one"), "--skip-hash-check".to_owned(), path("bare")])?;
    ensure!(printed.code == 0, "{printed:?}");
    let printed =
        ours(&[dir("a"), "--skip-hash-check".to_owned(), path("bare-one/member/snap/db")])?;
    ensure!(
        printed.code == 1 && printed.err.contains(phrases::node::USE_DATA_DIRECTORY),
        "{printed:?}"
    );
    let outside = format!("--wal-dir={}", at("wal-2").display());
    let printed = ours(&[dir("two"), outside, backup])?;
    ensure!(printed.code == 0, "{printed:?}");
    let log = fs::read_dir(at("wal-2"))?.filter_map(Result::ok);
    ensure!(log.into_iter().any(|item| item.file_name().to_string_lossy().ends_with(".wal")));
    ensure!(!fs::exists(at("two/member/wal"))?);
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the test damages a file")]
fn write(path: &Path, content: &[u8]) -> Result<()> {
    fs::write(path, content).context("write")
}

#[tokio::test]
async fn a_restore_takes_a_name_and_its_address_for_the_same_member() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let node = &mut cluster.nodes[0];
    node.stop()?;
    for (address, code) in
        [("http://127.0.0.2", 1), ("https://127.0.0.1", 1), ("http://127.0.0.1", 0)]
    {
        let printed = ours(&[
            "--initial-cluster=default=http://localhost:2380".to_owned(),
            format!("--initial-advertise-peer-urls={address}:2380"),
            format!("--data-dir={}", node.root().join("restored").display()),
            node.data_dir().display().to_string(),
        ])?;
        ensure!(printed.code == code, "{address}: {printed:?}");
    }
    Ok(())
}
