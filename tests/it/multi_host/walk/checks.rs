//! What must hold after each step: one cluster, no loss beyond the reports, intact access control, and
//! backups that restore.

use std::{collections::BTreeMap, thread::JoinHandle, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::{sync::oneshot, time::timeout};
use wire::etcdserverpb::RangeRequest;

use crate::{
    harness::{
        documents,
        hosts::{Hosts, joined},
        note,
        safety::{ensure_safety, ensure_safety_eq},
        wait,
    },
    multi_host::{
        SOON,
        disaster::{ask, ask_alongside},
    },
};

/// Keys, and the revisions at which they were written.
type Writes = BTreeMap<String, i64>;

/// The acknowledged writes that the cluster must have.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    writes: Writes,
    checks: u32,
    /// The number of recoveries whose reports have been accounted for.
    recoveries: u64,
}

/// One client for each member, which writes until its sender is dropped.
pub(super) struct Writer(Vec<(oneshot::Sender<()>, JoinHandle<Result<Writes>>)>);

impl Ledger {
    pub(super) fn revision(&self) -> i64 {
        self.writes.values().copied().max().unwrap_or_default()
    }

    pub(super) fn start_writer(&self, hosts: &Hosts) -> Writer {
        let step = self.checks;
        let start = |number: u8| {
            let (stop, mut stopped) = oneshot::channel();
            let thread = ask_alongside(hosts, number, async move |client| {
                let (mut writes, mut count) = (Writes::new(), 0);
                while timeout(Duration::from_millis(600), &mut stopped).await.is_err() {
                    count += 1;
                    let key = format!("k{step}-{number}-{count}");
                    if let Ok(response) = client.put(key.clone(), "v").await {
                        writes.insert(key, response.header.context("a header")?.revision);
                    }
                }
                Ok(writes)
            });
            (stop, thread)
        };
        Writer(hosts.numbers.iter().copied().map(start).collect())
    }

    pub(super) fn add(&mut self, writer: Writer) -> Result<()> {
        let threads: Vec<_> = writer.0.into_iter().map(|(_stop, thread)| thread).collect();
        threads.into_iter().try_for_each(|it| joined(it).map(|writes| self.writes.extend(writes)))
    }

    pub(super) fn check(&mut self, hosts: &Hosts) -> Result<()> {
        let revision = self.write(hosts)?;
        let stored = read_all(hosts, revision)?;
        let lost = self.writes.iter().filter(|(key, _)| !stored.contains_key(*key));
        let mut lost: Vec<i64> = lost.map(|(_, revision)| *revision).collect();
        note(&format!("{} of {} writes are lost", lost.len(), self.writes.len()));
        let mut reports = self.new_reports(hosts)?;
        // A restore may also discard what an earlier recovery kept.
        reports.sort_by_key(|report| bound(report).is_some());
        for report in reports {
            let kept = report["image"]["revision"].as_i64().context("the image's revision")?;
            let limit = bound(&report).unwrap_or(i64::MAX);
            // Each recovery raises the revision by at least this much.
            let is_earlier = |lost: i64| revision - lost > 900_000_000;
            lost.retain(|lost| !(is_earlier(*lost) && (kept + 1..=limit).contains(lost)));
        }
        ensure_safety!(lost.is_empty(), "no report covers the loss of revisions {lost:?}");
        self.writes = stored;
        check_access(hosts)?;
        // This includes a test restore.
        hosts.succeed(&["backup", "create"])?;
        hosts.succeed(&["backup", "usage"])?;
        hosts.succeed(&["status", "--wait", "--timeout", "60s"])?;
        // Warnings may outlast an accident.
        wait::until_blocking(SOON, "the check is not critical", || {
            let output = hosts.run(&["status", "--check"])?;
            ensure!(matches!(output.code, 0 | 1) && output.out.lines().count() == 1, "{output:?}");
            Ok(())
        })
    }

    /// Restores a state after the last `backup create`.
    pub(super) fn check_restore(&mut self, hosts: &Hosts) -> Result<()> {
        let revision = self.write(hosts)?;
        let expected = read_all(hosts, revision)?;
        wait::until_blocking(SOON, "the write is restorable", || {
            let range = &hosts.status_of(15)?["backup"]["restorable"];
            ensure!(range["last_revision"].as_i64() >= Some(revision), "{range}");
            Ok(())
        })?;
        self.write(hosts)?;
        let restore = ["restore", "--yes", "--no-backup", "--revision", &revision.to_string()];
        hosts.succeed(&restore)?;
        ensure_safety_eq!(read_all(hosts, 0)?, expected);
        check_access(hosts)
    }

    fn write(&mut self, hosts: &Hosts) -> Result<i64> {
        self.checks += 1;
        let key = format!("k{}", self.checks);
        let response = wait::until_blocking(SOON, "a write succeeds", || {
            let key = key.clone();
            ask(hosts, 15, async move |client| Ok(client.put(key, "v").await?))
        })?;
        let revision = response.header.context("a header")?.revision;
        self.writes.insert(key, revision);
        Ok(revision)
    }

    /// The reports of the recoveries and restores that have replaced the data since the last call.
    fn new_reports(&mut self, hosts: &Hosts) -> Result<Vec<Value>> {
        let mut reports = Vec::new();
        loop {
            let id = (self.recoveries + 1).to_string();
            let output = hosts.run(&["report", &id, "--output", "json"])?;
            if output.code != 0 {
                return Ok(reports);
            }
            self.recoveries += 1;
            reports
                .extend(Some(documents::parse(&output, 0)?).filter(|it| it["phase"] != "aborted"));
        }
    }
}

/// The highest revision that a recovery may have lost, if its report states a bound.
fn bound(report: &Value) -> Option<i64> {
    let outcome = &report["outcome"];
    let known =
        outcome["known_lost"]["last"].as_i64().or_else(|| outcome["recovered_revision"].as_i64());
    Some(known? + outcome["possibly_lost_entries"].as_i64()?)
}

/// The keys at a revision. All members must agree on them, and on the cluster ID.
fn read_all(hosts: &Hosts, revision: i64) -> Result<Writes> {
    let read = |number: u8| {
        ask(hosts, number, async move |client| {
            let (key, range_end) = ("k".into(), "l".into());
            let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
            let response = client.range(request).await?;
            let pairs = response.kvs.iter();
            let pairs = pairs.map(|it| (String::from_utf8_lossy(&it.key).into(), it.mod_revision));
            Ok((response.header.context("a header")?.cluster_id, pairs.collect::<Writes>()))
        })
    };
    let read = |number| wait::until_blocking(SOON, "a read succeeds", || read(number));
    let first = read(15)?;
    for number in &hosts.numbers[1..] {
        ensure_safety_eq!(read(*number)?, first, "host {number}");
    }
    Ok(first.1)
}

fn check_access(hosts: &Hosts) -> Result<()> {
    let users = hosts.etcdctl(&["user", "list"])?;
    ensure_safety_eq!(users, "app\nroot\n");
    for number in &hosts.numbers {
        let output = hosts.etcdctl_as("app", &[*number], &["user", "list"])?;
        ensure_safety!(output.code != 0, "host {number} treats `app` as an administrator");
        ensure!(output.err.contains("PermissionDenied"), "{output:?}");
    }
    Ok(())
}
