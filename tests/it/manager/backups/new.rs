//! Creating new clusters from backups, snapshots and data directories.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use tonic::Code;
use wire::etcdserverpb::{AuthenticateRequest, LeaseTimeToLiveRequest, SnapshotRequest};

use super::{SOON, list, put};
use crate::harness::{
    api::Api,
    cluster::Cluster,
    ctl, http,
    manager::Managed,
    oracle::{Kind, Version},
    phrases,
    safety::{ensure_safety, ensure_safety_eq},
    wait,
};

fn kept(managed: &Managed) -> Result<usize> {
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "k", "--prefix"])?;
    Ok(found.matches("kept").count())
}

/// Such directories come from cron jobs that predate the manager.
#[tokio::test]
async fn new_cluster_is_restored_from_an_etcdctl_backup_directory() -> Result<()> {
    for version in [Version::V34, Version::V35] {
        let kind = if version == Version::V34 { Kind::Real34 } else { Kind::Real35 };
        let mut old = Cluster::start(kind, 1, &["--enable-v2"]).await?;
        for number in 0..20 {
            old.nodes[0].api()?.put(&format!("k{number}"), "kept").await?;
        }
        // After a kill, the last keys are only in the WAL, which 3.4's `etcdctl backup` does not
        // copy completely.
        if version == Version::V34 {
            old.nodes[0].stop()?;
        } else {
            old.nodes[0].kill();
        }
        let new = Managed::new(1, "")?;
        let save = |directory: &str, with: &[&str]| {
            let data = old.nodes[0].data_dir().display().to_string();
            let to = new.root().join(directory).display().to_string();
            let arguments = ["backup", "--data-dir", &data, "--backup-dir", &to];
            ctl::save_dir(version, &[&arguments, with].concat())
        };
        save("saved", &["--with-v3"])?;
        save("empty", if version == Version::V34 { &[] } else { &["--with-v3=false"] })?;
        let printed = new.ended(&["restore", "--from-snapshot", "empty", "--confirm", "it"], 2)?;
        ensure!(printed.contains(phrases::restore::NEEDS_WITH_V3), "{printed}");
        for (directory, code, word) in
            [("empty", 1, phrases::restore::NEEDS_WITH_V3), ("saved", 0, "revision 21")]
        {
            let (to, from) =
                (new.root().join(format!("{directory}.node")), new.root().join(directory));
            let arguments = [format!("--data-dir={}", to.display()), from.display().to_string()];
            let printed = crate::node::restore::ours(&arguments)?;
            ensure!(printed.code == code && format!("{printed:?}").contains(word), "{printed:?}");
        }
        let printed = new.ended(&["restore", "--from-snapshot", "saved", "--dry-run"], 0)?;
        ensure!(
            printed.contains(&phrases::restore::cluster_is_new("it")),
            "no agent is needed: {printed}"
        );
        new.ended(&["restore", "--from-snapshot", "saved", "--confirm", "it"], 0)?;
        ensure_safety_eq!(kept(&new)?, 20, "{version:?}");
    }
    Ok(())
}

#[tokio::test]
async fn restore_from_a_killed_members_directory_replays_its_wal() -> Result<()> {
    let mut old = Cluster::start(Kind::Ours, 1, &[]).await?;
    for number in 0..20 {
        old.nodes[0].api()?.put(&format!("k{number}"), "kept").await?;
    }
    old.nodes[0].kill();
    let new = Managed::new(1, "")?;
    let dir = old.nodes[0].data_dir().display().to_string();
    let printed = new.ended(&["restore", "--from-snapshot", &dir, "--confirm", "it"], 0)?;
    ensure!(printed.contains(phrases::restore::APPLIES_WAL), "{printed}");
    ensure_safety_eq!(kept(&new)?, 20);
    Ok(())
}

/// Returns a one-node cluster with a backup of 20 keys, and a new cluster whose restore failed
/// because a port was in use.
fn failed_restore() -> Result<(Managed, Managed)> {
    let old = Managed::new(1, "[backup]\nto = \"backups\"\n")?;
    old.ended(&["apply"], 0)?;
    put(&old, 0..20)?;
    old.ended(&["backup", "create"], 0)?;
    old.ended(&["stop", "--with-agent"], 0)?;
    let to = old.root().join("backups").display().to_string();
    let new = Managed::new(1, &format!("[backup]\nto = \"{to}\"\n"))?;
    let (_, peer) = new.ports.first().context("a node")?;
    let _taken = TcpListener::bind(("127.0.0.1", peer.number()))?;
    let printed = new.ended(&["restore", "--confirm", "it", "--timeout", "3s"], 1)?;
    ensure!(printed.contains(phrases::restore::RESUMABLE), "{printed}");
    Ok((old, new))
}

/// Otherwise clients would act on an empty key space, and their writes would be lost.
#[tokio::test]
async fn new_cluster_rejects_clients_until_its_restore_completes() -> Result<()> {
    let (_old, new) = failed_restore()?;
    new.ended(&["stop", "--with-agent"], 0)?;
    let printed = new.ended(&["apply"], 0)?;
    ensure!(printed.contains(phrases::restore::SERVES_NO_KEYS), "{printed}");
    let status = new.status()?;
    ensure!(status["awaits_restore"] == true && status["converged"] == false, "{status:#}");
    let url = &new.urls()[0];
    let mut api = Api::lazy(url)?;
    let refusals = [
        api.auth.authenticate(AuthenticateRequest::default()).await.err(),
        api.get("k1").await.err(),
        api.get("health").await.err(),
        api.put("k1", "lost").await.err(),
        api.watch.watch(tokio_stream::empty()).await.err(),
        api.lease.lease_time_to_live(LeaseTimeToLiveRequest::default()).await.err(),
        api.maintenance.snapshot(SnapshotRequest {}).await.err(),
    ];
    for (call, refusal) in refusals.into_iter().enumerate() {
        let refusal = refusal.with_context(|| format!("call {call} is refused"))?;
        assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
        ensure!(refusal.message().contains(phrases::node::AWAITS_RESTORE), "{refusal}");
    }
    for (path, code) in [("/health", 503), ("/readyz", 503), ("/livez", 200)] {
        assert_eq!(http::request("GET", url, path)?.code, code, "{path}");
    }
    let printed = new.run(&["backup", "create"])?;
    ensure!(
        printed.code != 0 && printed.err.contains(phrases::restore::SERVES_NO_KEYS),
        "{printed:?}"
    );
    new.ended(&["restore", "--confirm", "it"], 0)?;
    ensure_safety_eq!(kept(&new)?, 20);
    assert_eq!(new.status()?["awaits_restore"], false);
    new.ended(&["backup", "create"], 0).map(drop)
}

#[test]
fn destroy_abandons_a_pending_restore() -> Result<()> {
    let (_old, new) = failed_restore()?;
    new.ended(&["destroy", "--confirm", "it"], 0)?;
    new.ended(&["apply"], 0)?;
    put(&new, 0..1)?;
    ensure_safety_eq!(kept(&new)?, 1);
    Ok(())
}

/// After a crash, a node may start on its restored data with its previous environment.
#[test]
fn a_node_serves_every_cluster_but_the_one_that_awaits_a_restore() -> Result<()> {
    let managed = Managed::new(1, "[defaults.environment]\nEM_AWAITS_RESTORE = \"c0ffee\"\n")?;
    managed.ended(&["apply"], 0)?;
    let log = managed.ended(&["logs", "n1"], 0)?;
    ensure!(log.contains(&phrases::node::restore_is_for("c0ffee")), "{log}");
    put(&managed, 0..1)?;
    ensure_safety_eq!(kept(&managed)?, 1);
    Ok(())
}

/// An operator whose command was disconnected cannot know whether the agents finished it.
#[test]
fn the_same_restore_is_not_done_twice_unless_that_is_asked_for() -> Result<()> {
    let old = Managed::new(1, "[backup]\nto = \"backups\"\ndelta-every = \"1s\"\n")?;
    old.ended(&["apply"], 0)?;
    old.ended(&["backup", "create"], 0)?;
    put(&old, 0..20)?;
    wait::until_blocking(SOON, "deltas have the keys", || {
        let last = list(&old)?.into_iter().next().context("a backup")?;
        ensure!(last["reaches_revision"] == 21, "{last:#}");
        anyhow::Ok(())
    })?;
    old.ended(&["stop", "--with-agent"], 0)?;
    let from = old.root().join("backups").display().to_string();
    let restore = ["restore", "--from", &from, "--confirm", "it"];
    let new = Managed::new(1, "")?;
    new.ended(&restore, 0)?;
    put(&new, 20..25)?;
    let printed = new.ended(&restore, 5)?;
    ensure!(printed.contains(phrases::restore::ALREADY_RESTORED), "{printed}");
    ensure_safety_eq!(kept(&new)?, 25);
    new.ended(&[&restore[..], &["--again"]].concat(), 0)?;
    ensure_safety_eq!(kept(&new)?, 20);

    // The backup that the first run takes is another way to the same revision.
    old.ended(&["apply"], 0)?;
    let restore = ["restore", "--revision", "21", "--confirm", "it"];
    old.ended(&restore, 0)?;
    put(&old, 20..25)?;
    for command in [&[&restore[..3], &["--dry-run"]].concat(), &restore[..]] {
        let printed = old.ended(command, 5)?;
        ensure!(printed.contains(phrases::restore::ALREADY_RESTORED), "{printed}");
    }
    ensure_safety_eq!(kept(&old)?, 25);
    Ok(())
}

#[tokio::test]
async fn restore_completes_without_credentials_for_the_restored_cluster() -> Result<()> {
    let old = Cluster::start(Kind::Real35, 1, &[]).await?;
    let new = Managed::new(1, "")?;
    let file = new.root().join("saved.db").display().to_string();
    for arguments in [
        &["put", "k", "kept"][..],
        &["user", "add", "root:secret"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
        &["--user=root:secret", "snapshot", "save", &file],
    ] {
        ctl::ok(Version::V35, &old.endpoints(), arguments)?;
    }
    new.ended(&["restore", "--from-snapshot", &file, "--confirm", "it", "--timeout", "60s"], 0)?;
    let found = ctl::ok(Version::V35, &new.endpoints(), &["--user=root:secret", "get", "k"])?;
    ensure_safety!(found.contains("kept"), "{found}");
    ensure_safety!(kept(&new).is_err(), "authentication is on");
    Ok(())
}

#[test]
fn a_first_apply_does_not_pass_over_the_backups_of_an_earlier_cluster() -> Result<()> {
    let old = Managed::new(1, "[backup]\nto = \"backups\"\n")?;
    old.ended(&["apply"], 0)?;
    put(&old, 0..3)?;
    old.ended(&["backup", "create"], 0)?;
    ensure!(!old.ended(&["plan"], 0)?.contains(phrases::backup::EARLIER_CLUSTER));
    old.ended(&["stop", "--with-agent"], 0)?;
    let shared = format!("[backup]\nto = \"{}\"\n", old.root().join("backups").display());
    let new = Managed::new(1, &shared)?;
    let advice = |output: &str| {
        let command =
            output.split(phrases::change::RUN_COMMAND).nth(1).and_then(|it| it.split('`').next());
        command.map(str::to_owned).with_context(|| format!("a restore command in {output}"))
    };
    let planned = advice(&new.ended(&["plan"], 0)?)?;
    let refused = new.run_program(&crate::harness::oracle::manager(), &["apply"], &[])?;
    assert_eq!((refused.code, advice(&refused.err)?), (5, planned.clone()));
    new.ended(&[planned.split(' ').collect(), vec!["--confirm", "it"]].concat(), 0)?;
    ensure_safety_eq!(kept(&new)?, 3);
    Ok(())
}

#[test]
fn plan_warns_that_deltas_lack_the_keys_of_api_v2() -> Result<()> {
    let binary = crate::harness::oracle::server(Kind::Real35)?.display().to_string();
    let spec = |is_on: bool| {
        format!(
            "[defaults]\nbinary = \"{binary}\"\nflags = {{ enable-v2 = {is_on} }}\n[backup]\nto = \"b\"\n"
        )
    };
    let managed = Managed::new(1, &spec(true))?;
    let warns = |command: &[&str]| {
        anyhow::Ok(managed.ended(command, 0)?.contains(phrases::backup::V2_NOT_IN_DELTAS))
    };
    ensure!(warns(&["plan"])?, "without an agent");
    managed.ended(&["apply"], 0)?;
    ensure!(warns(&["plan"])? && !warns(&["status", "--wide"])?);
    managed.write_spec(&spec(false))?;
    managed.ended(&["apply"], 0)?;
    ensure!(!warns(&["plan"])?);
    Ok(())
}
