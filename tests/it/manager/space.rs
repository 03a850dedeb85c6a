//! Space maintenance on one machine: clearing a full quota automatically and manually,
//! defragmenting the leader last, and releasing the ballast on a full disk.

use std::{fs::File, io::Write as _, os::unix::fs::MetadataExt as _, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tonic::Code;
use wire::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, StatusRequest};

use crate::harness::{
    api::Api,
    ctl,
    manager::Managed,
    mount::SmallDisk,
    oracle::{self, Kind, Version},
    phrases, skip, wait,
};

const SOON: Duration = Duration::from_secs(60);
const QUOTA: usize = 16 << 20;
const VALUE: usize = 500_000;

fn spec(kind: Kind, extra: &str) -> Result<String> {
    let binary = oracle::server(kind)?;
    let binary = binary.display();
    Ok(format!(
        "[defaults]\nbinary = \"{binary}\"\n[defaults.flags]\nquota-backend-bytes = {QUOTA}\n{extra}\n"
    ))
}

/// Writes `count` large values across `keys` keys. Returns true if the quota filled first.
async fn write(managed: &Managed, (count, keys): (usize, usize)) -> Result<bool> {
    let mut api = Api::lazy(&managed.urls()[0])?;
    for number in 0..count {
        let key = format!("k{}", number % keys).into();
        let put = PutRequest { key, value: vec![7; VALUE].into(), ..PutRequest::default() };
        match api.kv.put(put).await {
            Ok(_) => {}
            Err(status) if status.code() == Code::ResourceExhausted => return Ok(true),
            Err(status) => return Err(status.into()),
        }
    }
    Ok(false)
}

fn texts(managed: &Managed) -> Result<Vec<String>> {
    let output = managed.run(&["events", "--output", "json"])?;
    let events = output.out.lines().map(serde_json::from_str::<Value>);
    let text = |event: &Value, field: &str| event[field].as_str().unwrap_or_default().to_owned();
    let what = |event: Value| format!("{} {}", text(&event, "node"), text(&event, "what"));
    Ok(events.collect::<Result<Vec<_>, _>>()?.into_iter().map(what).collect())
}

fn leader(managed: &Managed) -> Result<String> {
    let status = managed.status()?;
    let members = status["members"].as_array().context("members")?;
    let leader = members.iter().find(|member| member["role"] == "leader").context("a leader")?;
    Ok(leader["name"].as_str().unwrap_or_default().to_owned())
}

async fn repaired_automatically(kind: Kind) -> Result<()> {
    let managed = Managed::new(3, &spec(kind, "[space]\nauto = true\nballast = 0")?)?;
    managed.ended(&["apply"], 0)?;
    ensure!(write(&managed, (90, 3)).await?, "old revisions fill the quota");
    wait::until(SOON, "the cluster takes writes again", async || {
        ensure!(!write(&managed, (1, 1)).await?);
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    wait::until_blocking(SOON, "the problem is reported", || {
        let texts = texts(&managed)?;
        for part in [phrases::storage::DEFRAGMENTED_IN, phrases::storage::NOSPACE_CLEARED] {
            ensure!(texts.iter().any(|text| text.contains(part)), "{part}: {texts:#?}");
        }
        Ok::<_, anyhow::Error>(())
    })?;
    let alarms = ctl::ok(Version::V35, &managed.urls()[0], &["alarm", "list"])?;
    assert_eq!(alarms, "", "none is left");
    Ok(())
}

#[tokio::test]
async fn recorded_revisions_are_compacted_before_the_quota_is_full() -> Result<()> {
    let tables =
        "[space]\nauto = true\nballast = 0\ncompact-percent = 30\n[backup]\nto = 'backups'";
    let managed = Managed::new(1, &spec(Kind::Ours, tables)?)?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["backup", "create"], 0)?;
    let (mut pace, mut revision) = (tokio::time::interval(Duration::from_secs(1)), 1);
    while !texts(&managed)?.iter().any(|text| text.contains(phrases::storage::HISTORY_LOST)) {
        pace.tick().await;
        ensure!(revision < 40 && !write(&managed, (1, 1)).await?, "no event names lost revisions");
        revision += 1;
    }
    wait::until_blocking(SOON, "every revision can be restored", || {
        let range = managed.status()?["backup"]["restorable"].clone();
        ensure!(range["first_revision"] == 1 && range["last_revision"] == revision, "{range}");
        Ok::<_, anyhow::Error>(())
    })?;
    let old =
        wire::etcdserverpb::RangeRequest { key: "k0".into(), revision: 1, ..Default::default() };
    let refused = Api::lazy(&managed.urls()[0])?.kv.range(old).await.err();
    assert_eq!(refused.map(|status| status.code()), Some(Code::OutOfRange));
    Ok(())
}

#[tokio::test]
async fn full_quota_is_cleared_automatically() -> Result<()> {
    repaired_automatically(Kind::Ours).await
}

#[tokio::test]
async fn full_quota_of_stock_etcd_is_cleared_automatically() -> Result<()> {
    repaired_automatically(Kind::Real34).await?;
    repaired_automatically(Kind::Real35).await
}

#[tokio::test]
async fn stock_etcd_with_a_member_down_keeps_its_history_and_the_advice_restores_writes()
-> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Real35, "")?)?;
    managed.ended(&["apply"], 0)?;
    ensure!(write(&managed, (90, 3)).await?, "old revisions fill the quota");
    managed.ended(&["stop", "n3"], 0)?;
    let advice = "`etcd-manager member remove n3`";
    wait::until_blocking(SOON, "status and the refusal name the next step", || {
        let warnings = managed.status()?["warnings"].to_string();
        ensure!(warnings.contains(advice), "{warnings}");
        let output = managed.ended(&["defrag", "--compact"], 1)?;
        ensure!(output.contains(advice), "{output}");
        Ok::<_, anyhow::Error>(())
    })?;
    managed.ended(&["defrag", "--compact", "--dry-run"], 5)?;
    managed.ended(&["member", "remove", "n3"], 0)?;
    managed.ended(&["defrag", "--compact", "--dry-run"], 0)?;
    ctl::ok(Version::V35, &managed.urls()[0], &["get", "k0", "--rev=2", "--keys-only"])?;
    managed.ended(&["defrag", "--compact"], 0)?;
    ensure!(!write(&managed, (1, 1)).await?);
    Ok(())
}

/// Without `[space]` this needs a command, which reports if it cannot free enough space.
#[tokio::test]
async fn one_command_clears_a_full_quota_unless_live_keys_fill_it() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours, "")?)?;
    managed.ended(&["apply"], 0)?;
    ensure!(write(&managed, (90, 90)).await?, "keys fill the quota");
    wait::until_blocking(SOON, "a warning is reported", || {
        let warnings = managed.status()?["warnings"].to_string();
        ensure!(warnings.contains("etcd-manager defrag --compact"), "{warnings}");
        Ok::<_, anyhow::Error>(())
    })?;
    let output = managed.ended(&["defrag", "--compact"], 1)?;
    ensure!(output.contains(phrases::storage::LIVE_KEYS_FILL_QUOTA), "{output}");
    let mut api = Api::lazy(&managed.urls()[0])?;
    let range = DeleteRangeRequest { key: "k1".into(), range_end: "k6".into(), prev_kv: false };
    api.kv.delete_range(range).await?;
    let output = managed.ended(&["defrag"], 1)?;
    ensure!(
        output.contains("etcd-manager defrag --compact"),
        "the history still holds the keys: {output}"
    );
    managed.ended(&["defrag", "--compact"], 0)?;
    assert_eq!(managed.status()?["quorum"]["healthy"], 3);
    ensure!(!write(&managed, (1, 1)).await?);
    Ok(())
}

#[tokio::test]
async fn a_new_member_does_not_fill_its_quota_with_compacted_history() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours, "")?)?;
    managed.ended(&["apply"], 0)?;
    for _ in 0..2 {
        ensure!(!write(&managed, (20, 1)).await?);
        managed.ended(&["defrag", "--compact"], 0)?;
    }
    managed.ended(&["member", "replace", "n1"], 0)?;
    let mut api = Api::lazy(&managed.urls()[0])?;
    // A physical compaction commits the store, so that its size is current.
    api.put("last", "v").await?;
    let status = api.maintenance.status(StatusRequest {}).await?.into_inner();
    let revision = status.header.context("a header")?.revision;
    api.kv.compact(CompactionRequest { revision, physical: true }).await?;
    let bytes = api.maintenance.status(StatusRequest {}).await?.into_inner().db_size;
    ensure!(usize::try_from(bytes)? < 5 * VALUE, "{bytes} bytes for one value");
    Ok(())
}

#[tokio::test]
async fn the_alarm_is_reported_after_the_quota_is_raised_and_needs_no_compaction() -> Result<()> {
    let quota = |bytes: usize| format!("[defaults.flags]\nquota-backend-bytes = {bytes}\n");
    let managed = Managed::new(1, &quota(QUOTA))?;
    ensure!(!managed.ended(&["apply"], 0)?.contains("NOSPACE"));
    ensure!(write(&managed, (90, 90)).await?, "keys fill the quota");
    managed.write_spec(&quota(10 * QUOTA))?;
    let output = managed.ended(&["apply"], 0)?;
    ensure!(output.contains("NOSPACE"), "{output}");
    wait::until_blocking(SOON, "the advice", || {
        let status = managed.status()?;
        ensure!(status["advice"]["command"] == "etcd-manager defrag", "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    managed.ended(&["defrag"], 0)?;
    ensure!(!write(&managed, (1, 1)).await?);
    Ok(())
}

async fn defragmented_in_order(kind: Kind) -> Result<()> {
    let space = "[space]\nauto = true\nballast = 0\ndefrag-bytes = 4000000";
    let managed = Managed::new(3, &spec(kind, space)?)?;
    managed.ended(&["apply"], 0)?;
    let first = leader(&managed)?;
    ensure!(!write(&managed, (16, 1)).await?, "it fits");
    ctl::ok(Version::V35, &managed.urls()[0], &["compaction", "--physical", "17"])?;
    let order = wait::until_blocking(SOON, "all are defragmented", || {
        // Stock etcd updates its free page count at the next write.
        ctl::ok(Version::V35, &managed.urls()[0], &["put", "k", "v"])?;
        let texts = texts(&managed)?;
        let separator = format!(" {}", phrases::storage::DEFRAGMENTED);
        let done = texts.iter().filter_map(|text| text.split_once(&separator));
        let done: Vec<String> = done.map(|(node, _)| node.to_owned()).collect();
        ensure!(done.len() == 3, "{texts:#?}");
        Ok::<_, anyhow::Error>(done)
    })?;
    assert_eq!(order[2], first, "the leader is the last: {order:?}");
    // Stock etcd blocks during defragmentation, so leadership is moved first.
    wait::until_blocking(SOON, "the leader is known", || {
        let now = leader(&managed)?;
        ensure!((now == first) == (kind == Kind::Ours), "the leader is {now}; it was {first}");
        Ok::<_, anyhow::Error>(())
    })
}

#[tokio::test]
async fn members_are_defragmented_with_the_leader_last() -> Result<()> {
    defragmented_in_order(Kind::Ours).await?;
    defragmented_in_order(Kind::Real35).await
}

#[tokio::test]
async fn ballast_is_released_on_a_full_disk_and_recreated_later() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "[space]\nballast = 67108864\n")?;
    let dir = managed.root().join("data").join("n1");
    let _disk = SmallDisk::mount(&dir, "320m")?;
    managed.ended(&["apply"], 0)?;
    let ballast = dir.join(".ballast");
    let is_there = |desired: bool| {
        wait::until_blocking(SOON, "the ballast", || {
            let taken = std::fs::metadata(&ballast).map_or(0, |found| found.blocks() * 512);
            ensure!(taken == if desired { 64 << 20 } else { 0 }, "{taken} bytes");
            Ok::<_, anyhow::Error>(())
        })
    };
    is_there(true)?;
    let filler = dir.join(".filler");
    let mut file = File::create_new(&filler)?;
    let free = nix::sys::statvfs::statvfs(&dir)?;
    let mib = free.blocks_available() * free.fragment_size() / (1 << 20);
    for _ in 4..mib {
        file.write_all(&vec![1; 1 << 20])?;
    }
    is_there(false)?;
    wait::until_blocking(SOON, "the node accepts writes, and the problem is reported", || {
        ctl::ok(Version::V35, &managed.urls()[0], &["put", "k", "v"])?;
        let notes = managed.status()?["notes"].to_string();
        ensure!(notes.contains(&phrases::storage::no_space_for_ballast("64.0 MiB")), "{notes}");
        Ok::<_, anyhow::Error>(())
    })?;
    let texts = texts(&managed)?;
    ensure!(texts.iter().any(|text| text.contains(&phrases::storage::ballast_deleted("64.0 MiB"))));
    drop(file);
    std::fs::remove_file(&filler)?;
    is_there(true)?;
    managed.write_spec("")?;
    managed.ended(&["apply"], 0)?;
    is_there(false)
}

#[tokio::test]
async fn live_keys_filling_the_quota_are_reported_and_maintenance_resumes_after_deletion()
-> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours, "[space]\nauto = true\nballast = 0")?)?;
    managed.ended(&["apply"], 0)?;
    ensure!(write(&managed, (90, 90)).await?, "keys fill the quota");
    let reported = || {
        let notes = managed.status()?["notes"].to_string();
        ensure!(notes.contains(phrases::storage::LIVE_KEYS_FILL_QUOTA), "{notes}");
        Ok::<_, anyhow::Error>(())
    };
    wait::until_blocking(SOON, "the problem is reported", reported)?;
    let tried =
        texts(&managed)?.iter().filter(|it| it.contains(phrases::storage::COMPACTED)).count();
    assert_eq!(tried, 1);
    let range = DeleteRangeRequest { key: "k1".into(), range_end: "k9".into(), prev_kv: false };
    Api::lazy(&managed.urls()[0])?.kv.delete_range(range).await?;
    wait::until(2 * SOON, "the cluster takes writes again", async || {
        ensure!(!write(&managed, (1, 1)).await?);
        Ok::<_, anyhow::Error>(())
    })
    .await
}

#[tokio::test]
async fn restore_of_a_full_quota_reports_the_remedy() -> Result<()> {
    let managed = Managed::new(1, &format!("[defaults.flags]\nquota-backend-bytes = {QUOTA}\n"))?;
    managed.ended(&["apply"], 0)?;
    ensure!(write(&managed, (90, 3)).await?, "old revisions fill the quota");
    let file = managed.root().join("full.db").display().to_string();
    wait::until_blocking(SOON, "the alarm", || {
        ctl::shell(Version::V35, &managed.endpoints(), "etcdctl alarm list | grep NOSPACE")
    })?;
    ctl::ok(Version::V35, &managed.endpoints(), &["snapshot", "save", &file])?;
    let output = managed.ended(&["restore", "--from-snapshot", &file, "--confirm", "it"], 0)?;
    ensure!(output.contains(phrases::restore::QUOTA_REMEDY), "{output}");
    assert_eq!(ctl::ok(Version::V35, &managed.endpoints(), &["alarm", "list"])?, "");
    ensure!(write(&managed, (90, 3)).await?, "the quota still applies");
    let status = wait::until_blocking(SOON, "the alarm is raised again", || {
        let status = managed.status()?;
        ensure!(status["converged"] == false && status["quorum"]["healthy"] == 0, "{status:#}");
        Ok(status)
    })?;
    assert_eq!(status["members"][0]["health"], "unhealthy");
    ensure!(managed.ended(&["status"], 0)?.contains(phrases::health::NO_WRITES));
    // The restore compacts the history, so `--compact` is advised only until that has finished.
    let in_use = status["members"][0]["db_in_use_bytes"].as_u64().context("the size in use")?;
    let is_compacted = usize::try_from(in_use)? * 100 / QUOTA < 80;
    let command: &[&str] = if is_compacted { &["defrag"] } else { &["defrag", "--compact"] };
    assert_eq!(status["advice"]["command"], format!("etcd-manager {}", command.join(" ")));
    managed.ended(command, 0)?;
    ensure!(!write(&managed, (1, 1)).await?);
    Ok(())
}
