//! `migrate-v2`, and the whole way from stock etcd 3.3 with v2 keys to `etcd-node` as 3.7.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use client::{Client, ClientOptions};
use serde_json::{Value, json};
use wire::etcdserverpb::RangeRequest;

use super::{BACKUP, apply, await_cluster_version, change, running, spec, started, v2};
use crate::{
    crash::writers::{self, Writers},
    harness::{http, manager::Managed, oracle::Kind, phrases::update, safety::ensure_safety_eq},
};

const FAST: &str = "[defaults.flags]\nheartbeat-interval = 50\nelection-timeout = 500\n";
/// The v2 keys: the path and query that create each, its name, and its value.
const KEYS: [(&str, &str, &str); 6] = [
    ("/app/config?value=1", "/app/config", "1"),
    ("/app/_hidden/deep?value=secret", "/app/_hidden/deep", "secret"),
    ("/_top?value=", "/_top", ""),
    ("/a%20b%3F%25?value=%C3%A9%26", "/a b?%", "é&"),
    ("/leader?value=n1&ttl=3000", "/leader", "n1"),
    ("/session/id?value=7", "/session/id", "7"),
];

fn flags(enable_v2: bool) -> String {
    format!("{FAST}{}{BACKUP}", if enable_v2 { "enable-v2 = true\n" } else { "" })
}

fn create_v2_keys(managed: &Managed) -> Result<()> {
    let directories = ["/session?dir=true&ttl=2000", "/empty/_inner?dir=true"];
    for path in directories.into_iter().chain(KEYS.map(|(path, ..)| path)) {
        assert_eq!(v2(managed, "PUT", path)?, 201, "{path}");
    }
    Ok(())
}

/// Runs `migrate-v2`, and returns its `plan` and `result` lines.
fn migrate(managed: &Managed, options: &str, code: i32) -> Result<(Value, Value)> {
    let line = format!("migrate-v2 --output json {options}");
    let said = managed.run(&line.split(' ').collect::<Vec<_>>())?;
    ensure!(said.code == code, "{line}: {said:?}");
    let lines = said.out.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let of_kind = |kind: &str| {
        lines.iter().find(|line| line["kind"] == kind).cloned().context(said.out.clone())
    };
    Ok((of_kind("plan")?, of_kind("result")?))
}

/// The v3 keys under `/old`, without that prefix, and their values and leases.
async fn copies(client: &Client) -> Result<BTreeMap<String, (String, i64)>> {
    let range =
        RangeRequest { key: "/old/".into(), range_end: "/old0".into(), ..Default::default() };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let found = client.range(range).await?.kvs;
    Ok(found.iter().map(|it| (text(&it.key[4..]), (text(&it.value), it.lease))).collect())
}

/// Checks the values and leases of the copies of [`KEYS`], and that there are `others` further copies.
async fn expect_copies(client: &Client, others: usize) -> Result<()> {
    let copies = copies(client).await?;
    assert_eq!(copies.len(), KEYS.len() + others);
    for (_, key, value) in KEYS {
        let (found, lease) = copies.get(key).context(key)?;
        ensure_safety_eq!(found, value);
        match [("/leader", 3000), ("/session/id", 2000)].iter().find(|(name, _)| *name == key) {
            Some((_, ttl)) => {
                let granted = client.lease_ttl(*lease).await?.context(key)?;
                ensure!((ttl - 600..=*ttl).contains(&granted), "{key}: {granted}");
            }
            None => assert_eq!(*lease, 0, "{key}"),
        }
    }
    Ok(())
}

/// Runs `--delete` while a client updates a key, which must never find that key missing.
fn delete_during_updates(managed: &Managed, options: &str) -> Result<()> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                ensure!(v2(managed, "PUT", "/busy/key?value=0&prevExist=true")? == 200);
            }
            Ok(())
        });
        let result = migrate(managed, options, 1);
        is_done.store(true, Ordering::Relaxed);
        writer.join().ok().context("the writer panicked")??;
        result.map(drop)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrate_v2_loses_neither_a_v3_value_nor_a_changed_v2_key() -> Result<()> {
    let managed = started(1, Kind::Real35, &format!("{FAST}enable-v2 = true\n"))?;
    let client = Client::new(&managed.urls(), ClientOptions::default())?;
    create_v2_keys(&managed)?;
    client.put("/old/app/config", "other").await?;
    let before = client.revision().await?;

    let (plan, _) = migrate(&managed, "--prefix /old", 5)?;
    assert_eq!(plan["conflicts"]["examples"], json!(["/old/app/config"]));
    let (plan, _) = migrate(&managed, "--prefix /old --overwrite --dry-run", 0)?;
    assert_eq!([&plan["create"]["count"], &plan["overwrite"]["count"]], [5, 1]);
    migrate(&managed, "--prefix /old --overwrite", 5).context("no confirmation")?;
    migrate(&managed, "--prefix /old --overwrite --delete --confirm it", 5)
        .context("no [backup]")?;
    assert_eq!((client.revision().await?, client.leases().await?), (before, Vec::new()));

    let (_, result) = migrate(&managed, "--prefix /old --overwrite --confirm it", 0)?;
    expect_copies(&client, 0).await?;
    let copied = client.revision().await?;
    assert_eq!(migrate(&managed, "--prefix /old", 0)?.0["unchanged"]["count"], 6);
    assert_eq!(client.revision().await?, copied);

    // Clients move to v3, but one keeps writing to v2.
    client.put("/old/app/config", "newer").await?;
    client.delete("/old/_top").await?;
    apply(&managed, Kind::Real35, &flags(true), 0)?;
    let delete = format!("--delete --confirm it --copied-at {}", result["copied_at"]);
    migrate(&managed, &format!("--prefix /typo {delete}"), 5)?;
    for value in ["unrelated", "1"] {
        client.put("/typo/app/config", value).await?;
        migrate(&managed, &format!("--prefix /typo {delete}"), 5).context(value)?;
    }
    migrate(&managed, &format!("--prefix /typo {delete} --accept-v3-changes --dry-run"), 0)?;
    migrate(&managed, &format!("--prefix /old {delete}00"), 5)?;
    assert_eq!(v2(&managed, "PUT", "/busy/key?value=0")?, 201);
    migrate(&managed, &format!("--prefix /old {delete}"), 5).context("written since the copy")?;
    delete_during_updates(&managed, "--prefix /first-copy --delete --confirm it")?;
    ensure_safety_eq!(v2(&managed, "GET", "/app/config")?, 200);
    let (_, result) =
        migrate(&managed, &format!("--prefix /old --copied-at {}", result["copied_at"]), 0)?;
    let delete = format!("--delete --confirm it --copied-at {}", result["copied_at"]);
    let (_, result) = migrate(&managed, &format!("--prefix /old {delete}"), 0)?;
    assert_eq!(result["remaining"]["count"], 0);
    let backup = result["backup"].as_str().context("a backup")?;
    let found = copies(&client).await?;
    assert_eq!((found["/app/config"].0.as_str(), found["/busy/key"].0.as_str()), ("newer", "0"));
    assert!(!found.contains_key("/_top"));

    managed.ended(&["restore", "--id", backup, "--confirm", "it"], 0)?;
    assert_eq!(v2(&managed, "GET", "/app/_hidden/deep")?, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_migrate_v2_records_its_index_and_pins_its_backup() -> Result<()> {
    const RECORD: &str = "etcd-manager/migrate-v2:/old";
    for kind in [Kind::Real35, Kind::Ours] {
        let managed = started(1, kind, &flags(true))?;
        let client = Client::new(&managed.urls(), ClientOptions::default())?;
        create_v2_keys(&managed)?;
        let index = migrate(&managed, "--prefix /old", 0)?.1["copied_at"].clone();
        assert_eq!(client.get(RECORD).await?.kvs.len(), 1);
        client.delete("/old/_top").await?;
        for (options, count) in [("/old/", 0), ("/old --copied-at 0", 1), ("/other", 6)] {
            let (plan, _) = migrate(&managed, &format!("--dry-run --prefix {options}"), 0)?;
            assert_eq!(plan["create"]["count"], count, "{options}");
        }
        let (_, result) = migrate(&managed, "--prefix /old --delete --confirm it", 0)?;
        assert!(!copies(&client).await?.contains_key("/_top"));
        assert!(client.get(RECORD).await?.kvs.is_empty());

        managed.ended(&["backup", "create"], 0)?;
        let backup = result["backup"].as_str().context("a backup")?;
        let verdicts = managed.ended(&["backup", "prune", "--dry-run"], 0)?;
        let pinned: Vec<&str> = verdicts.lines().filter(|line| line.contains("pinned")).collect();
        ensure!(pinned.len() == 1 && pinned[0].contains(backup), "{verdicts}");
        managed.ended(&["restore", "--id", backup, "--confirm", "it"], 0)?;
        assert_eq!(v2(&managed, "GET", "/_top")?, 200);
        migrate(&managed, "--prefix /old", 5).context("the record predates the restore")?;
        let (plan, _) = migrate(&managed, &format!("--prefix /old --copied-at {index}"), 0)?;
        assert_eq!(plan["deleted_in_v3"]["count"], 1);
    }
    Ok(())
}

#[test]
fn migrate_v2_reports_a_key_that_stock_etcd_did_not_delete() -> Result<()> {
    let managed = started(1, Kind::Real35, &flags(true))?;
    assert_eq!(v2(&managed, "PUT", "/raw%FE?value=1")?, 201);
    let (_, result) = migrate(&managed, "--prefix /old --delete --confirm it", 1)?;
    assert_eq!(result["remaining"]["count"], 1);
    assert_eq!(v2(&managed, "DELETE", "/raw%FE")?, 200);
    Ok(())
}

#[test]
fn soak_stock_3_6_starts_after_migrate_v2() -> Result<()> {
    let managed = started(3, Kind::Real35, &flags(true))?;
    create_v2_keys(&managed)?;
    change(&managed, Kind::Real35, &flags(false))?;
    migrate(&managed, "--prefix /old --delete --confirm it", 5).context("API v2 is off")?;
    assert_eq!(migrate(&managed, "--prefix /old", 0)?.0["create"]["count"], 6);
    ensure!(apply(&managed, Kind::Real36, &flags(false), 5)?.contains("migrate-v2"));
    change(&managed, Kind::Real35, &flags(true))?;
    migrate(&managed, "--prefix /old --delete --confirm it", 0)?;
    // A failed write is in the WAL, but creates no key.
    assert_eq!(v2(&managed, "PUT", "/leader?value=n2&prevExist=true")?, 404);
    change(&managed, Kind::Real35, &flags(false))?;
    let said = change(&managed, Kind::Real36, &flags(false))?;
    expect_snapshots(&said)?;
    await_cluster_version(&managed, "3.6")
}

fn expect_snapshots(output: &str) -> Result<()> {
    for node in ["n1", "n2", "n3"] {
        let is_step = |line: &str| line.contains(node) && line.contains(update::RAFT_SNAPSHOT);
        ensure!(output.lines().any(is_step), "{node}: {output}");
    }
    Ok(())
}

/// Sets `etcd-version` for `etcd-node`, and applies the spec.
fn raise(managed: &Managed, version: &str, enable_v2: bool, code: i32) -> Result<String> {
    let rest = spec(Kind::Ours, &flags(enable_v2))?;
    managed.write_spec(&format!("etcd-version = \"{version}\"\n{rest}"))?;
    managed.ended(&["apply"], code)
}

/// Upgrades three members of 3.3 through `route` to `etcd-node` as 3.7, while clients write v3 keys.
async fn from_3_3_to_3_7(route: &[(Kind, &str)]) -> Result<()> {
    const MANY: usize = 300;
    let managed = started(3, Kind::Real33, &flags(false))?;
    create_v2_keys(&managed)?;
    for number in 0..MANY {
        assert_eq!(v2(&managed, "PUT", &format!("/many/{number}?value={number}"))?, 201);
    }
    let writers = Writers::with_pause(&managed.urls(), 2, Duration::from_millis(20))?;
    for (kind, version) in route {
        writers.acknowledged_more(20).await?;
        change(&managed, *kind, &flags(true))?;
        await_cluster_version(&managed, version)?;
        for (url, (path, _, value)) in
            managed.urls().iter().flat_map(|url| KEYS.map(|key| (url, key)))
        {
            let path = path.split('?').next().unwrap_or_default();
            let body = http::request("GET", url, &format!("/v2/keys{path}?quorum=true"))?.body;
            assert_eq!(serde_json::from_str::<Value>(&body)?["node"]["value"], value, "{body}");
        }
    }
    ensure!(raise(&managed, "3.6", false, 5)?.contains("migrate-v2"));
    raise(&managed, "3.5", true, 0)?;
    migrate(&managed, "--prefix /old --delete --confirm it", 0)?;
    raise(&managed, "3.6", false, 5).context("the members still serve API v2")?;
    raise(&managed, "3.5", false, 0)?;
    expect_snapshots(&raise(&managed, "3.6", false, 0)?)?;
    await_cluster_version(&managed, "3.6")?;
    writers.acknowledged_more(20).await?;
    raise(&managed, "3.7", false, 0)?;
    await_cluster_version(&managed, "3.7")?;
    assert_eq!(running(&managed, Kind::Ours)?, 3);

    writers::all_there(&managed.urls(), &writers.stop().await?).await?;
    for url in managed.urls() {
        let client = Client::new(&[url], ClientOptions::default())?;
        expect_copies(&client, MANY).await?;
        let copies = copies(&client).await?;
        assert!((0..MANY).all(|it| copies[&format!("/many/{it}")].0 == it.to_string()));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_3_3_with_v2_keys_is_rolled_to_etcd_node_3_7_without_losing_a_key() -> Result<()> {
    from_3_3_to_3_7(&[(Kind::Real34, "3.4"), (Kind::Real35, "3.5"), (Kind::Ours, "3.5")]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_3_3_with_v2_keys_is_converted_and_raised_to_3_7_without_losing_a_key() -> Result<()> {
    from_3_3_to_3_7(&[(Kind::Ours, "3.5")]).await
}
