//! A revision of any ordinary size is recorded in bounded memory, and one above the limit is a gap that a backup closes.

use std::fs;

use anyhow::{Context, Result, ensure};
use rand::{RngExt as _, SeedableRng, rngs::SmallRng};
use wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};

use super::{SOON, await_recorded, backups, had, has, kill_agent, managed_with};
use crate::harness::{api::Api, manager::Managed, note, oracle::Kind, release, wait};

/// The permitted growth of the agent's resident set while a deletion is recorded, and afterwards.
const PEAK_KIB: u64 = 64 << 10;
const RETAINED_KIB: u64 = 24 << 10;

/// Compares the agent's memory with its level at one time.
pub(crate) struct AgentMemory {
    pid: u64,
    resident_kib: u64,
    peak_kib: u64,
    /// The part of the resident set that is not mapped from a file. It helps to explain a failure.
    anonymous_kib: u64,
}

impl AgentMemory {
    pub(crate) fn of(managed: &Managed) -> Result<Self> {
        Self::read(managed.status()?["agent"]["pid"].as_u64().context("the agent's pid")?)
    }

    pub(crate) fn read(pid: u64) -> Result<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let kib = |name: &'static str| -> Result<u64> {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).context(name)?;
            Ok(line.trim_end_matches("kB").trim().parse()?)
        };
        Ok(Self {
            pid,
            resident_kib: kib("VmRSS:")?,
            peak_kib: kib("VmHWM:")?,
            anonymous_kib: kib("RssAnon:")?,
        })
    }

    pub(crate) fn ensure_bounded(&self) -> Result<()> {
        let now = Self::read(self.pid)?;
        let text = format!(
            "agent memory: {} KiB (peak {}, anonymous {}) before, {} KiB (peak {}, anonymous {}) after",
            self.resident_kib,
            self.peak_kib,
            self.anonymous_kib,
            now.resident_kib,
            now.peak_kib,
            now.anonymous_kib
        );
        note(&text);
        ensure!(now.peak_kib <= self.peak_kib.max(self.resident_kib + PEAK_KIB), "{text}");
        ensure!(now.resident_kib <= self.resident_kib + RETAINED_KIB, "{text}");
        Ok(())
    }
}

/// Starts a member, writes `count` keys that end with a suffix, and waits until they are recorded. Returns the last revision.
async fn filled(
    kind: Kind,
    count: usize,
    mut suffix: impl FnMut() -> Vec<u8>,
) -> Result<(Managed, Api, i64)> {
    let rest = "delta-every = \"1s\"\nverify = false\n[defaults.flags]\nmax-txn-ops = 1000";
    let managed = managed_with(kind, 1, rest)?;
    let mut api = Api::with_timeout(&managed.urls()[0], SOON)?;
    await_recorded(&managed)?;
    let (mut success, mut bytes) = (Vec::new(), 0);
    for number in 0..count {
        let key = [format!("/jobs/{number:026}").into_bytes(), suffix()].concat();
        bytes += key.len();
        let put = PutRequest { key: key.into(), ..Default::default() };
        success.push(RequestOp { request: Some(Request::RequestPut(put)) });
        if success.len() == 1000 || bytes >= 1 << 20 || number + 1 == count {
            bytes = 0;
            let success = std::mem::take(&mut success);
            api.kv.txn(TxnRequest { success, ..Default::default() }).await?;
        }
    }
    let revision = api.put("kept", "value").await?;
    await_reach(&managed, revision)?;
    Ok((managed, api, revision))
}

async fn delete_all(api: &mut Api) {
    let (key, range_end) = ("/jobs/".into(), "/jobs0".into());
    let request = DeleteRangeRequest { key, range_end, ..Default::default() };
    // A large deletion can outlast etcd's request timeout, and is applied anyway.
    if let Err(error) = api.kv.delete_range(request).await {
        note(&format!("the deletion was not acknowledged: {error}"));
    }
}

/// Waits until the latest backup and its deltas lead to a revision. Returns the number of backups.
fn await_reach(managed: &Managed, revision: i64) -> Result<usize> {
    wait::until_blocking(5 * SOON, "the revision is recorded", || {
        let listed = backups(managed)?;
        let reach = listed.first().and_then(|latest| latest["reaches_revision"].as_i64());
        ensure!(reach >= Some(revision), "{listed:#?}");
        Ok(listed.len())
    })
}

/// Deletes the keys in one request, and checks that the first backup and its deltas lead past that. Returns the last revision.
async fn is_recorded(kind: Kind, count: usize, padding: usize) -> Result<(Managed, Api, i64)> {
    let (managed, mut api, before) = filled(kind, count, || vec![b'x'; padding]).await?;
    let memory = AgentMemory::of(&managed)?;
    delete_all(&mut api).await;
    assert_eq!(await_reach(&managed, before + 1)?, 1, "{kind:?}: a gap triggers a backup");
    memory.ensure_bounded()?;
    // The new watch repeats the deletion.
    kill_agent(&managed)?;
    managed.ended(&["apply"], 0)?;
    let last = api.put("later", "value").await?;
    assert_eq!((last, await_reach(&managed, last)?), (before + 2, 1), "{kind:?}");
    managed.ended(&["backup", "export", "out.db", "--revision", &last.to_string()], 0)?;
    let keys = had(&mut api, last).await?;
    ensure!(keys.len() == 2 && has(&managed.root().join("out.db"))? == (last, keys), "{kind:?}");
    Ok((managed, api, last))
}

/// Long keys give a response of 34 MiB with few writes.
#[tokio::test]
async fn a_huge_deletion_is_recorded_restored_and_read_by_the_latest_release() -> Result<()> {
    let (managed, mut api, last) = is_recorded(Kind::Ours, 3500, 10 << 10).await?;
    let (keys, revision) = (had(&mut api, last).await?, last.to_string());
    let export = ["backup", "export", "released.db", "--from", "two", "--revision", &revision];
    let said = managed.run_program(&release::program("etcd-manager")?, &export, &[])?;
    ensure!(said.code == 0, "{said:?}");
    assert_eq!(has(&managed.root().join("released.db"))?, (last, keys.clone()));

    api.put("undone", "value").await?;
    managed.ended(&["restore", "--revision", &revision, "--no-backup", "--confirm", "it"], 0)?;
    assert_eq!(had(&mut Api::lazy(&managed.urls()[0])?, 0).await?, keys);
    Ok(())
}

#[tokio::test]
async fn soak_a_huge_deletion_is_recorded_on_3_4_and_3_7() -> Result<()> {
    is_recorded(Kind::Real34, 3500, 10 << 10).await?;
    is_recorded(Kind::Real37, 3500, 10 << 10).await.map(drop)
}

#[tokio::test]
async fn soak_a_million_keys_are_deleted_on_etcd_node() -> Result<()> {
    is_recorded(Kind::Ours, 1_000_000, 0).await.map(drop)
}

#[tokio::test]
async fn soak_a_million_keys_are_deleted_on_3_4() -> Result<()> {
    is_recorded(Kind::Real34, 1_000_000, 0).await.map(drop)
}

#[tokio::test]
async fn soak_a_million_keys_are_deleted_on_3_5() -> Result<()> {
    is_recorded(Kind::Real35, 1_000_000, 0).await.map(drop)
}

#[tokio::test]
async fn soak_a_million_keys_are_deleted_on_3_6() -> Result<()> {
    is_recorded(Kind::Real36, 1_000_000, 0).await.map(drop)
}

#[tokio::test]
async fn soak_a_million_keys_are_deleted_on_3_7() -> Result<()> {
    is_recorded(Kind::Real37, 1_000_000, 0).await.map(drop)
}

/// Random keys do not compress.
#[tokio::test]
async fn soak_a_revision_above_the_limit_is_a_gap_that_a_backup_closes() -> Result<()> {
    let mut random = SmallRng::seed_from_u64(17);
    let suffix = || (0..1 << 15).flat_map(|_| random.random::<u64>().to_be_bytes()).collect();
    let (managed, mut api, before) = filled(Kind::Real35, 1040, suffix).await?;
    delete_all(&mut api).await;
    assert_eq!(await_reach(&managed, before + 1)?, 2);
    ensure!(managed.status()?["warnings"].as_array().is_some_and(|it| !it.is_empty()));
    await_reach(&managed, api.put("later", "value").await?)?;
    let reaches: Vec<_> =
        backups(&managed)?.iter().map(|it| it["reaches_revision"].as_i64()).collect();
    assert_eq!(reaches, [Some(before + 2), Some(before)]);
    Ok(())
}
