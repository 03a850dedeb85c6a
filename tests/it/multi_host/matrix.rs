//! Random combinations of faults on any hosts, under load. The cluster must recover with every
//! acknowledged write that it does not declare as lost. If no data survives, it must not start a
//! new cluster.

mod advice;
mod faults;
mod flips;
mod stock;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::{RngExt, rngs::StdRng};
use serde_json::Value;
use tokio::time::Instant;

use self::faults::{Fault, Injected};
use super::{SOON, agent};
use crate::harness::{
    history::{Declared, Outcome},
    hosts::{Hosts, Profile},
    note,
    oracle::Kind,
    phrases,
    safety::ensure_safety,
    soak, wait,
};

/// Recoveries start quickly and may repeat. Logs are compacted early, so that a lost key space
/// cannot be rebuilt from them alone.
pub(super) const SPEC: &str = "[supervise]\nbackoff-min = \"100ms\"\n\
    [recovery]\nmode = \"auto\"\nafter = \"2s\"\ncool-down = \"1s\"\nper-day = 24\n\
    [defaults.flags]\nsnapshot-count = 100\nsnapshot-catchup-entries = 10\n";
/// The same for stock etcd, whose possible loss has no bound.
const STOCK_SPEC: &str = "[supervise]\nbackoff-min = \"100ms\"\n\
    [recovery]\nmode = \"auto\"\nmax-loss = \"any\"\nafter = \"2s\"\ncool-down = \"1s\"\nper-day = 24\n\
    [defaults.flags]\nsnapshot-count = 100\n";
/// How long a cluster may take to become healthy.
const WHOLE: Duration = Duration::from_secs(150);

/// The fault of each host.
type Case = Vec<Option<Fault>>;

/// The number of hosts whose WAL is intact, and so holds everything they acknowledged.
fn whole_logs(case: &Case) -> usize {
    let lost = |fault: &Option<Fault>| matches!(fault, Some(Fault::Wiped | Fault::LogDamaged));
    case.iter().filter(|fault| !lost(fault)).count()
}

/// Whether some host has both an intact WAL and an intact key space.
fn can_come_back(case: &Case) -> bool {
    let lost = |fault: &Option<Fault>| {
        matches!(fault, Some(Fault::Wiped | Fault::LogDamaged | Fault::StoreDamaged))
    };
    !case.iter().all(lost)
}

fn quorum(case: &Case) -> usize {
    case.len() / 2 + 1
}

/// The declared loss of each recovery.
pub(super) fn declared(hosts: &Hosts) -> Result<Vec<Declared>> {
    let mut all = Vec::new();
    for id in 1.. {
        let id: u32 = id;
        let from = agent(hosts.numbers[0]);
        let said = hosts.run(&["report", &id.to_string(), "--output", "json", "--agent", &from])?;
        if said.code != 0 {
            break;
        }
        let report: Value = serde_json::from_str(&said.out)?;
        if report["phase"] != "closed" {
            continue;
        }
        let loss = &report["chosen"]["loss"];
        all.push(match loss["at-most"]["entries"].as_u64() {
            _ if loss != "none" && report["outcome"].is_object() => Declared::of_report(&report),
            Some(entries) => Declared::AtMost(entries),
            None if loss == "none" => Declared::Nothing,
            None => Declared::Unknown,
        });
    }
    Ok(all)
}

pub(super) fn await_whole(hosts: &Hosts) -> Result<Value> {
    let count = hosts.numbers.len();
    wait::until_blocking(WHOLE, "the cluster is healthy again", || {
        let status = hosts.status_of(hosts.numbers[0])?;
        let quorum = &status["quorum"];
        let is_whole = quorum["voters"] == count && quorum["healthy"] == count;
        ensure!(is_whole && status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(status)
    })
}

/// Runs one case on a new cluster. Transient faults last a random time. Returns the longest write
/// gap, or `None` if writes never resume.
fn walk(case: &Case, random: &mut StdRng) -> Result<Option<Duration>> {
    walk_on(Kind::Ours, case, random)
}

/// Like [`walk`], on `etcd-node` or a release of stock etcd.
fn walk_on(server: Kind, case: &Case, random: &mut StdRng) -> Result<Option<Duration>> {
    let settings = if server == Kind::Ours { SPEC } else { STOCK_SPEC };
    let profile = Profile { server, hosts: u8::try_from(case.len())?, ..Profile::with(settings) };
    let mut hosts = Hosts::before_apply(profile)?;
    let mut faults = Injected::prepare(&mut hosts, case)?;
    hosts.form()?;
    let clients = hosts.clients();
    clients.await_writes(random.random_range(150..300), SOON)?;
    let before = hosts.status_of(hosts.numbers[0])?;
    faults.inject(&mut hosts)?;
    let unaffected = case.iter().filter(|fault| fault.is_none()).count();
    if unaffected >= quorum(case) {
        clients.await_writes(50, SOON).context("the others are a quorum")?;
    }
    let is_transient =
        |fault: &Fault| matches!(fault, Fault::Frozen | Fault::DiskFull | Fault::Off | Fault::Cut);
    if case.iter().flatten().any(is_transient) {
        let_pass(random, 6000)?;
    }
    faults.lift(&mut hosts)?;
    if !can_come_back(case) {
        clients.give_up()?.check(&[])?;
        return stays_down(&hosts, &before).map(|()| None);
    }
    let status = await_whole(&hosts)?;
    clients.await_writes(50, SOON)?;
    let gap = clients.longest_gap();
    let declared = declared(&hosts)?;
    let outcome = clients.end()?.check(&declared)?;
    let Outcome { written, lost, recoveries } = outcome;
    note(&format!("{case:?}: {written} writes, {lost} lost, {recoveries} recoveries, {gap:.1?}"));
    // Stock etcd cannot copy a database from another member, so it loses its log with it.
    let is_unusable = |fault: &&Fault| server != Kind::Ours && **fault == Fault::StoreDamaged;
    if whole_logs(case) - case.iter().flatten().filter(is_unusable).count() >= quorum(case) {
        ensure_safety!(lost == 0, "writes were lost although a quorum kept its logs: {outcome:?}");
        ensure!(recoveries == 0, "a quorum kept its logs, so no recovery is needed: {outcome:?}");
        ensure!(status["cluster_id"] == before["cluster_id"], "{status:#}");
    }
    Ok(Some(gap))
}

/// Waits for a random time below `most_ms`.
pub(super) fn let_pass(random: &mut StdRng, most_ms: u64) -> Result<()> {
    let (started, time) = (Instant::now(), Duration::from_millis(random.random_range(0..most_ms)));
    wait::until_blocking(SOON, "the time has passed", || {
        let is_over = started.elapsed() >= time;
        is_over.then_some(()).ok_or(time)
    })
}

/// With no data left, checks that no new cluster starts and that `recover` asks for a backup.
fn stays_down(hosts: &Hosts, before: &Value) -> Result<()> {
    let from = agent(hosts.numbers[0]);
    wait::until_blocking(SOON, "the remedy is reported", || {
        let said = hosts.run(&["recover", "--dry-run", "--agent", &from])?;
        ensure!(said.out.contains(phrases::recovery::RESTORE_A_BACKUP), "{said:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let status = hosts.status_of(hosts.numbers[0])?;
    let cluster = &status["cluster_id"];
    let is_same = cluster.is_null() || *cluster == before["cluster_id"];
    ensure_safety!(is_same, "a new cluster started without the data: {status:#}");
    ensure!(status["quorum"]["healthy"] == 0, "{status:#}");
    Ok(())
}

/// Draws a case with three or five hosts, some of which have a random fault.
fn draw(random: &mut StdRng) -> Case {
    let count = if random.random_range(0..3) == 0 { 5 } else { 3 };
    let mut case: Case = vec![None; count];
    let affected = random.random_range(1..=count);
    while case.iter().flatten().count() < affected {
        let fault = Fault::ALL[random.random_range(0..Fault::ALL.len())];
        case[random.random_range(0..count)].get_or_insert(fault);
    }
    case
}

#[test]
fn soak_the_cluster_comes_back_from_any_faults_on_any_hosts() -> Result<()> {
    soak::walk((2, 40), |random| {
        let case = draw(random);
        walk(&case, random).with_context(|| format!("{case:?}")).map(drop)
    })
}

/// A quorum survives, so no recovery is needed. `walk` checks that.
#[test]
fn soak_two_members_of_five_that_lost_their_data_are_replaced() -> Result<()> {
    let (_, mut random) = soak::random();
    let case = vec![None, None, Some(Fault::LogDamaged), None, Some(Fault::Wiped)];
    walk(&case, &mut random).map(drop)
}

/// The scenarios whose write outage is printed.
const SCENARIOS: [(&str, [Option<Fault>; 3]); 4] = [
    ("two data dirs wiped", [None, Some(Fault::Wiped), Some(Fault::Wiped)]),
    ("two logs damaged", [None, Some(Fault::LogDamaged), Some(Fault::LogDamaged)]),
    ("two key spaces damaged", [None, Some(Fault::StoreDamaged), Some(Fault::StoreDamaged)]),
    ("all nodes killed", [Some(Fault::Killed), Some(Fault::Killed), Some(Fault::Killed)]),
];

/// Prints how long clients could not write. A soak runs each scenario ten times.
#[test]
fn soak_clients_write_again_after_each_scenario() -> Result<()> {
    let (_, mut random) = soak::random();
    for (name, case) in &SCENARIOS[..soak::rounds(1, SCENARIOS.len())] {
        let mut gaps = Vec::new();
        for _ in 0..soak::rounds(1, 10) {
            let gap = walk(&case.to_vec(), &mut random).context(*name)?;
            gaps.push(gap.with_context(|| format!("{name}: no writes"))?);
        }
        gaps.sort();
        let (median, most) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
        note(&format!("{name}: median {median:.1?}, longest {most:.1?} of {}", gaps.len()));
    }
    Ok(())
}
