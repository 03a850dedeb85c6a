//! `backup diff` finds a mistake and `restore --prefix` undoes it in the running cluster.

mod concurrent;
mod inexact;
mod large;
mod secured;
mod usage;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use wire::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};

use crate::harness::{
    api::Api,
    ctl,
    manager::{Managed, pids},
    oracle::{self, Kind, Version},
    phrases,
    safety::ensure_safety_eq,
    wait,
};

const SOON: Duration = Duration::from_secs(60);
const BACKUP: &str = "[backup]\nto = \"backups\"\ndelta-every = \"1s\"\nverify = false\n";

/// Value and lease by key.
type Keys = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// Starts a cluster and waits until its writes are recorded.
fn start(kind: Kind, nodes: usize, extra: &str) -> Result<(Managed, Api)> {
    let binary = oracle::server(kind)?;
    let managed =
        Managed::new(nodes, &format!("[defaults]\nbinary = \"{}\"\n{extra}", binary.display()))?;
    managed.ended(&["apply"], 0)?;
    await_recording(&managed)?;
    let api = Api::with_timeout(&managed.urls()[nodes - 1], SOON)?;
    Ok((managed, api))
}

fn await_recording(managed: &Managed) -> Result<()> {
    wait::until_blocking(SOON, "writes are recorded", || {
        let status = managed.status()?;
        ensure!(status["backup"]["recorded_ms"].is_u64(), "{status:#}");
        anyhow::Ok(())
    })
}

/// Waits until the backups lead to a revision.
fn await_revision(managed: &Managed, revision: i64) -> Result<()> {
    wait::until_blocking(5 * SOON, "the revision is recorded", || {
        let listed: Value =
            serde_json::from_str(&managed.run(&["backup", "list", "--output", "json"])?.out)?;
        ensure!(listed[0]["reaches_revision"].as_i64() >= Some(revision), "{listed:#}");
        anyhow::Ok(())
    })
}

async fn put(api: &mut Api, key: &[u8], value: &[u8], lease: i64) -> Result<i64> {
    let (key, value) = (key.to_vec().into(), value.to_vec().into());
    let response = api.kv.put(PutRequest { key, value, lease, ..Default::default() }).await?;
    Ok(response.into_inner().header.context("a header")?.revision)
}

async fn grant(api: &mut Api) -> Result<i64> {
    Ok(api.lease.lease_grant(LeaseGrantRequest { ttl: 5000, id: 0 }).await?.into_inner().id)
}

/// The mistake: `del --prefix /app/`. Returns its revision.
async fn delete_app(api: &mut Api) -> Result<i64> {
    let request =
        DeleteRangeRequest { key: "/app/".into(), range_end: "/app0".into(), prev_kv: false };
    Ok(api.kv.delete_range(request).await?.into_inner().header.context("a header")?.revision)
}

async fn keys(api: &mut Api) -> Result<Keys> {
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let pairs = api.kv.range(all).await?.into_inner().kvs.into_iter();
    Ok(pairs.map(|pair| (pair.key.to_vec(), (pair.value.to_vec(), pair.lease))).collect())
}

/// Runs a command line without quoting.
fn run(managed: &Managed, line: &str, code: i32) -> Result<String> {
    managed.ended(&line.split(' ').collect::<Vec<_>>(), code)
}

/// The JSON lines of a command.
fn json_lines(managed: &Managed, line: &str, code: i32) -> Result<Vec<Value>> {
    let output = managed.run(&line.split(' ').chain(["--output", "json"]).collect::<Vec<_>>())?;
    ensure!(output.code == code, "{line}: {output:?}");
    output.out.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

fn first<'a>(lines: &'a [Value], kind: &str) -> Result<&'a Value> {
    lines.iter().find(|line| line["kind"] == kind).with_context(|| format!("{kind} in {lines:#?}"))
}

/// The tallies of a JSON line that are not empty.
fn counts(line: &Value) -> Value {
    let tallies = line.as_object().into_iter().flatten();
    let filled = tallies.filter(|(_, tally)| tally["count"].as_u64() > Some(0));
    filled.map(|(name, tally)| (name.clone(), tally["count"].clone())).collect()
}

/// Runs a printed command in a shell.
fn follow(managed: &Managed, command: &Value, more: &str) -> Result<String> {
    let arguments =
        command.as_str().and_then(|it| it.strip_prefix("etcd-manager ")).context("a command")?;
    let (root, program) = (managed.root().display(), oracle::manager());
    ctl::shell(Version::V35, "", &format!("cd {root}; {} {arguments} {more}", program.display()))
}

/// Runs a printed `restore --prefix` command. Returns the number of keys that it created.
fn created_by(managed: &Managed, command: &Value) -> Result<Value> {
    let output = follow(managed, command, "--confirm it --output json")?;
    let lines: Vec<Value> = output.lines().flat_map(serde_json::from_str).collect();
    Ok(first(&lines, "end")?["created"]["count"].clone())
}

#[tokio::test]
async fn soak_a_namespace_returns_without_its_neighbours() -> Result<()> {
    let (managed, mut api) = start(Kind::Ours, 1, BACKUP)?;
    for key in ["namespaces/shop", "secrets/shop/a", "example.com/widgets/shop/a"] {
        api.put(&format!("/registry/{key}"), "x").await?;
    }
    let expected = keys(&mut api).await?;
    api.put("/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com", "x")
        .await?;
    let revision = api.put("/registry/secrets/shop-old/a", "x").await?;
    ctl::ok(Version::V35, &managed.endpoints(), &["del", "/registry/", "--prefix"])?;
    await_revision(&managed, revision)?;
    let undo = format!("restore --revision {revision} --keys --confirm it --namespace");
    run(&managed, &format!("{undo} sho"), 2)?;
    let lines = json_lines(&managed, &format!("{undo} shop --prefix /typo/"), 0)?;
    ensure!(lines.iter().filter(|it| it["action"] == "create").count() == 3, "{lines:?}");
    let notes = first(&lines, "plan")?["notes"].to_string();
    ensure!(notes.contains("/widgets.example.com") && notes.contains("/typo/"), "{notes}");
    ensure_safety_eq!(keys(&mut api).await?, expected);
    Ok(())
}

async fn a_deleted_prefix_is_found_and_restored(kind: Kind) -> Result<()> {
    let limits = "[defaults.flags]\nmax-txn-ops = 8\nmax-request-bytes = 8192\n";
    let (managed, mut api) = start(kind, 1, &format!("{limits}{BACKUP}"))?;
    let (live, expired) = (grant(&mut api).await?, grant(&mut api).await?);
    for number in 0..30 {
        let value = vec![number; if number < 10 { 3000 } else { 5 }];
        put(&mut api, format!("/app/{number:02}").as_bytes(), &value, 0).await?;
    }
    put(&mut api, b"/other", b"old", 0).await?;
    // Some keys come from the snapshot and some from deltas.
    run(&managed, "backup create", 0)?;
    put(&mut api, b"/app/\x1b\xff'", b"\x00", 0).await?;
    put(&mut api, b"/app/live", b"1", live).await?;
    put(&mut api, b"/app/expired", b"1", expired).await?;
    let mut expected = keys(&mut api).await?;
    let error = delete_app(&mut api).await?;
    api.lease.lease_revoke(LeaseRevokeRequest { id: expired }).await?;
    expected.remove(&b"/app/expired"[..]);
    let mut last = 0;
    for (key, value) in [("/app/20", "new"), ("/app/new", "new"), ("/other", "new")] {
        last = api.put(key, value).await?;
        expected.insert(key.into(), (value.into(), 0));
    }
    await_revision(&managed, last)?;
    let (processes, damaged) = (pids(&managed.status()?)?, keys(&mut api).await?);

    let diff = json_lines(
        &managed,
        &format!("backup diff --prefix /app/ --keys --since {}", error - 1),
        0,
    )?;
    let net = first(&diff, "net")?;
    assert_eq!([&net["created"], &net["changed"], &net["deleted"]], [1, 1, 32]);
    assert_eq!(first(&diff, "key")?["key"], r"/app/\x1b\xff'");
    let deletion = first(&diff, "deletion")?;
    assert_eq!([&deletion["keys"], &deletion["first_revision"]], [33, error]);
    let history = json_lines(&managed, "history --prefix /app/", 0)?;
    for field in ["keys", "prefix", "first_revision", "command"] {
        assert_eq!(first(&history, "deletion")?[field], deletion[field]);
    }

    let restore = format!("restore --prefix /app/ --revision {}", error - 1);
    let preview = json_lines(&managed, &format!("{restore} --dry-run"), 0)?;
    assert_eq!(
        counts(first(&preview, "plan")?),
        json!({ "create": 31, "keep_changed": 1, "lease_expired": 1 })
    );
    let unconfirmed = run(&managed, &restore, 5)?;
    ensure!(
        unconfirmed.contains(phrases::restore::NOT_ATOMIC) && !unconfirmed.contains('\x1b'),
        "{unconfirmed}"
    );
    run(&managed, &format!("{restore} --confirm other"), 5)?;
    assert_eq!(keys(&mut api).await?, damaged);

    // A stopped restore reports how far it came, and the printed command completes it.
    let partial = json_lines(&managed, &format!("{restore} --confirm it --timeout 0s"), 1)?;
    let end = first(&partial, "end")?;
    assert_eq!([&end["created"]["count"], &end["remaining"]], [3, 28]);
    assert_eq!(keys(&mut api).await?.len(), damaged.len() + 3);
    assert_eq!(created_by(&managed, &deletion["command"])?, 28);
    ensure_safety_eq!(keys(&mut api).await?, expected);
    assert_eq!(first(&json_lines(&managed, &restore, 0)?, "end")?["created"]["count"], 0);

    let overwritten = json_lines(&managed, &format!("{restore} --overwrite --confirm it"), 0)?;
    assert_eq!(
        counts(first(&overwritten, "end")?),
        json!({ "overwritten": 1, "lease_expired": 1, "unchanged": 31 })
    );
    expected.insert("/app/20".into(), (vec![20; 5], 0));
    ensure_safety_eq!(keys(&mut api).await?, expected);
    assert_eq!(pids(&managed.status()?)?, processes);
    Ok(())
}

#[tokio::test]
async fn a_deleted_prefix_is_found_and_restored_on_etcd_node() -> Result<()> {
    a_deleted_prefix_is_found_and_restored(Kind::Ours).await
}

#[tokio::test]
async fn a_deleted_prefix_is_found_and_restored_on_stock_etcd() -> Result<()> {
    for kind in [Kind::Real33, Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37] {
        a_deleted_prefix_is_found_and_restored(kind).await.with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

#[tokio::test]
async fn a_diff_reports_writes_that_are_not_recorded() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = \"backups\"\ndeltas = false\nverify = false\n")?;
    managed.ended(&["apply"], 0)?;
    await_revision(&managed, 1)?;
    let revision = Api::with_timeout(&managed.urls()[0], SOON)?.put("/app/1", "new").await?;
    let diff = json_lines(&managed, "backup diff", 0)?;
    assert_eq!(first(&diff, "range")?["until"]["revision"], 1);
    first(&diff, "note")?;
    wait::until_blocking(SOON, "the note has the cluster's revision", || {
        let note = first(&json_lines(&managed, "backup diff", 0)?, "note")?.to_string();
        ensure!(note.contains(&format!("revision {revision}")), "{note}");
        anyhow::Ok(())
    })?;

    let (managed, mut api) = start(Kind::Ours, 1, BACKUP)?;
    api.put("/app/1", "new").await?;
    let diff = json_lines(&managed, "backup diff", 0)?;
    assert_eq!(first(&diff, "net")?["created"], 1);
    ensure!(first(&diff, "note").is_err(), "{diff:#?}");
    let diff = json_lines(&managed, "backup diff --since 30m", 0)?;
    assert_eq!(first(&diff, "net")?["created"], 1);
    ensure!(
        first(&diff, "note")?.to_string().contains(phrases::deltas::STARTS_AT_EARLIEST),
        "{diff:#?}"
    );
    Ok(())
}

#[test]
fn invalid_arguments_are_refused_before_anything_is_read() -> Result<()> {
    let managed = Managed::new(1, BACKUP)?;
    for (line, expected) in [
        ("restore --prefix /app/", "--revision"),
        ("restore --overwrite --revision 3", "--prefix"),
        ("restore --prefix /app/ --from-snapshot file --revision 3", "cannot be used with"),
        ("restore --prefix /app/ --revision 3 --again", "cannot be used with"),
        (r"restore --prefix /app\n --revision 3", "invalid escape"),
        ("history", "<KEY>"),
        ("history --prefix /app/ --values", "cannot be used with"),
        ("history /app/a --since 30m", phrases::restore::EXPECTED_REVISION),
        ("backup diff --since yesterday", phrases::restore::EXPECTED_REVISION),
    ] {
        let output = run(&managed, line, 2)?;
        ensure!(output.contains(expected), "{line}: {output}");
    }
    run(&managed, "restore --prefix /app/ --revision 3 --confirm it", 4)?;
    Ok(())
}
