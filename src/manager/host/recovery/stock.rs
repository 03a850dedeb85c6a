//! The agent's continuous work for stock etcd members: records their high-water marks (R17), and
//! keeps a guard in every data directory that must not run (R3).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use base::Index;
use control::ControlState;
use lineage::HighWater;
use plan::DataFormat;
use records::{Marker, MemberMark, Record, RecordHeader, StockRecord, record_dir};
use spec::{Binary, DataPaths};
use supervise::{NodeDir, Record as Kept, process::data_dir_owner};
use tokio::time::Instant;

use crate::{
    host::Host,
    storage::{
        data_dir,
        node_records::RecordVerdict,
        stock_member::{StockMember, UpkeepError},
    },
};

const INTERVAL: Duration = Duration::from_secs(1);

/// A position that a member has reported, but may not have stored yet.
#[derive(Debug, Clone, Copy)]
struct Reported {
    run: u64,
    at: Instant,
    mark: MemberMark,
}

/// Whether the node runs stock etcd, judged by the binary of its last run, or else of the spec.
pub(crate) async fn is_stock(host: &Host, name: &str) -> bool {
    // R3: exported data needs a guard even before stock etcd has run on it.
    let format = |paths: DataPaths| data_dir::format_of(&*host.settings.disk, &paths.data_dir);
    if host.paths_of(name).and_then(format) == Some(DataFormat::Stock)
        && has_only_stock_record(host, name)
    {
        return true;
    }
    let launch = match NodeDir::of(&host.settings.state_dir, name).run(&*host.settings.disk) {
        Kept::Known(run) => Some(run.launch),
        Kept::Absent | Kept::Unreadable(_) => host.spec().ok().flatten().and_then(|spec| {
            let config = host.shim_config(&spec, spec.node(name)?).ok()?;
            host.permits(&config).is_ok().then_some(config.launch)
        }),
    };
    let in_tree = Binary::InTree.resolve(&host.settings.manager);
    let Some(launch) = launch.filter(|launch| launch.binary != in_tree) else { return false };
    match host.programs.is_ours(launch.user.as_deref(), &launch.binary).await {
        Some(is_ours) => !is_ours,
        // The binary may have been lost with the disk.
        None => has_only_stock_record(host, name),
    }
}

fn has_only_stock_record(host: &Host, name: &str) -> bool {
    record_of(host, name).is_some_and(|record| {
        matches!(record.read::<RecordHeader>(), Ok(None))
            && matches!(record.read::<StockRecord>(), Ok(Some(_)))
    })
}

fn record_of(host: &Host, name: &str) -> Option<Record> {
    let cluster = host.control.state().lineage()?.uuid;
    let dir = record_dir(&host.settings.records, cluster, name).ok()?;
    Some(Record::open_read_only(host.settings.disk.clone(), &dir))
}

fn is_running(host: &Host, name: &str) -> bool {
    host.node(name).is_some_and(|node| node.state.borrow().phase.running().is_some())
}

/// Creates the record of a stock member that has run on this host, if it has none.
pub(crate) fn enrol(host: &Host, name: &str) -> Result<(), UpkeepError> {
    let last = NodeDir::of(&host.settings.state_dir, name).run(&*host.settings.disk);
    let Kept::Known(run) = last else { return Ok(()) };
    let _lock = host.stock_lock.lock();
    let state = host.control.state();
    let member = state.formed_lineage().and_then(|_| host.stock_member(&state, name, run.paths()));
    member.map_or(Ok(()), |member| member.enrol(is_running(host, name)))
}

/// Looks after this host's stock members once a second. Never returns.
pub(crate) async fn follow(host: &Arc<Host>, pause: impl Fn(Duration) -> Duration) {
    let mut reported = BTreeMap::new();
    loop {
        let mut warnings = Vec::new();
        for name in names(host) {
            warnings.extend(follow_node(host, &name, &mut reported).await);
        }
        *host.stock_warnings.lock() = warnings;
        tokio::time::sleep(pause(INTERVAL)).await;
    }
}

/// This host's nodes, and those that have left a record here because they moved or were removed.
fn names(host: &Host) -> BTreeSet<String> {
    let state = host.control.state();
    let Some(lineage) = state.formed_lineage() else { return BTreeSet::new() };
    let records = host.settings.disk.list(&host.settings.records.join(lineage.uuid.to_string()));
    let recorded = records.unwrap_or_default().into_iter().filter(|item| item.is_dir);
    recorded.map(|item| item.name).chain(host.nodes().into_keys()).collect()
}

/// Returns a warning if the node's guard or record cannot be maintained.
async fn follow_node(
    host: &Arc<Host>,
    name: &str,
    reported: &mut BTreeMap<String, Reported>,
) -> Option<String> {
    if runs_bundled_node(host, name) {
        return None;
    }
    if is_replaced(host, name)
        && let Some(node) = host.node(name).filter(|_| is_running(host, name))
        && let Err(error) = node.supervisor.stop().await
    {
        return Some(format!("cannot stop {name}, whose cluster has been replaced: {error}"));
    }
    match guard_if_needed(host, name) {
        Ok(None) => {}
        Ok(Some(paths)) => {
            let is_foreign = !is_running(host, name) && host.control.state().recovery.is_none();
            return data_dir_owner(&paths.data_dir).filter(|_| is_foreign).map(|owner| {
                format!(
                    "{owner} still runs on the replaced data of {name} in {}. Stop it, or clients may reach the old cluster",
                    paths.data_dir.display()
                )
            });
        }
        Err(error) => {
            return Some(format!(
                "cannot guard the data directory of {name}: {error}. Fix that, and meanwhile make sure that nothing starts etcd there"
            ));
        }
    }
    if host.node(name).is_none() || !is_stock(host, name).await {
        return None;
    }
    let mark = stored_mark(host, name, reported);
    let (own, node) = (host.clone(), name.to_owned());
    let written = tokio::task::spawn_blocking(move || write_record(&own, &node, mark)).await;
    let error = written.ok()?.err()?;
    Some(format!(
        "cannot update the member record of {name}: {error}. Until that is fixed, a rolled-back data directory is not detected"
    ))
}

/// Whether the bundled `etcd-node` runs on data of its own format, and no record of stock etcd is left.
/// Such a node keeps its own record, and never needs a guard.
fn runs_bundled_node(host: &Host, name: &str) -> bool {
    let Some(node) = host.node(name) else { return false };
    let bundled = Binary::InTree.resolve(&host.settings.manager);
    let is_bundled =
        node.state.borrow().phase.running().is_some_and(|run| run.launch.binary == bundled);
    let is_marked = |paths: DataPaths| {
        host.settings.disk.exists(&Marker::path(&paths.data_dir)).unwrap_or(false)
    };
    is_bundled
        && local_paths(host, name).is_some_and(is_marked)
        && record_of(host, name).is_some_and(|it| matches!(it.read::<StockRecord>(), Ok(None)))
}

fn write_record(host: &Host, name: &str, mark: Option<MemberMark>) -> Result<(), UpkeepError> {
    enrol(host, name)?;
    let _lock = host.stock_lock.lock();
    let state = host.control.state();
    let member = host.paths_of(name).and_then(|paths| host.stock_member(&state, name, paths));
    // The generation may have been replaced since the mark was taken.
    match (member, mark) {
        (Some(member), Some(mark)) if state.recovery.is_none() => member.note(mark),
        _ => Ok(()),
    }
}

/// Returns a position that the running member has certainly stored.
///
/// etcd publishes its commit index before it syncs the entries. It handles a linearizable read in
/// the same loop, so a read that starts later and succeeds proves that the sync has finished.
fn stored_mark(
    host: &Host,
    name: &str,
    reported: &mut BTreeMap<String, Reported>,
) -> Option<MemberMark> {
    let probe = host.node(name)?.probe.borrow().clone();
    let cluster = host.control.state().lineage()?.cluster_id();
    let status = probe.status.known().filter(|status| status.cluster == cluster)?;
    let run = probe.run?;
    let before = reported.get(name).copied().filter(|before| before.run == run);
    if before.is_some_and(|before| probe.read_at.is_none_or(|read| read <= before.at)) {
        return None;
    }
    let reached = HighWater {
        term: status.term,
        acknowledged: Index::default(),
        commit: status.commit,
        revision: status.revision,
    };
    let mark = MemberMark { member: status.member, reached };
    reported.insert(name.to_owned(), Reported { run, at: Instant::now(), mark });
    before.map(|before| before.mark)
}

/// The node's directories on this host, even if it has since moved to another one.
fn local_paths(host: &Host, name: &str) -> Option<DataPaths> {
    let recorded = || {
        let stock = record_of(host, name)?.read::<StockRecord>().ok()??;
        Some(DataPaths { data_dir: stock.data_dir, wal_dir: stock.wal_dir })
    };
    let state = host.control.state();
    let is_here = host.node(name).is_some() && host.keeps(name);
    let started = state.node(name).and_then(control::NodeRecord::paths).filter(|_| is_here);
    started.or_else(recorded).or_else(|| host.paths_of(name).filter(|_| is_here))
}

fn is_replaced(host: &Host, name: &str) -> bool {
    let state = host.control.state();
    let member = local_paths(host, name).and_then(|paths| host.stock_member(&state, name, paths));
    member.is_some_and(|member| member.verdict() == Some(RecordVerdict::Older))
}

/// Whether other hosts have replaced this generation, which this agent's control group never learns
/// if it was left behind.
fn is_left_behind(host: &Host, state: &ControlState, name: &str) -> bool {
    let epoch = state.lineage().map_or(0, |lineage| lineage.epoch.get());
    let others = host.others.as_ref().filter(|others| others.epoch_elsewhere() > epoch);
    others.is_some_and(|others| others.keeps_nodes_down().is_some())
        && record_of(host, name).is_some_and(|it| matches!(it.read::<StockRecord>(), Ok(Some(_))))
}

/// Guards a replaced data directory while its WAL still identifies it, so that the emptied directory
/// is never without a guard.
pub(crate) fn guard_before_archiving(host: &Host, name: &str) {
    if let Err(error) = guard_if_needed(host, name) {
        tracing::warn!(node = name, "cannot guard the data directory: {error}");
    }
}

/// Guards the node's data directory if it must not run, and then returns its directories.
fn guard_if_needed(host: &Host, name: &str) -> Result<Option<DataPaths>, UpkeepError> {
    let _lock = host.stock_lock.lock();
    let state = host.control.state();
    let Some(paths) = local_paths(host, name) else { return Ok(None) };
    let member: Option<StockMember<'_>> = host.stock_member(&state, name, paths.clone());
    let Some(member) = member else { return Ok(None) };
    // An unreadable record keeps the node stopped, and is reported with its data directory.
    let is_needed = member.needs_guard().unwrap_or(false) || is_left_behind(host, &state, name);
    if !is_needed || host.permits_archive(&paths.data_dir).is_err() {
        return Ok(None);
    }
    member.guard()?;
    Ok(Some(paths))
}
