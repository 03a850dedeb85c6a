//! Tests that committed entries survive crashes, and that damaged state is never treated as a fresh
//! start.

use std::path::PathBuf;

use base::SystemClock;
use disk::{RealDisk, sim::SimDisk};
use spec::Goal;

use super::*;
use crate::{entry::Task, state::Rejected};

fn dir() -> PathBuf {
    PathBuf::from("/state/control")
}

async fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Control, ControlError> {
    Control::open(disk.clone(), Arc::new(SystemClock), dir).await
}

fn desired(node: &str) -> Entry {
    let task = Task::Start { data_dir: "/d".into(), wal_dir: None, epoch: 1, launch: None };
    Entry::Task { node: node.to_owned(), host: String::new(), task }
}

/// Stops the group and waits until its log is unlocked.
async fn close(control: Control, disk: &Arc<dyn Disk>, dir: &Path) {
    drop(control);
    let timeout = Duration::from_secs(20);
    let free = async {
        while matches!(Control::read(disk, dir), Err(ControlError::Log(_))) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(timeout, free).await.expect("the log is free");
}

/// Covers safety rule R13 (docs/internals/invariants.md).
#[tokio::test]
async fn committed_entries_survive_a_power_cut() {
    for seed in 0..20 {
        println!("seed {seed}");
        let sim = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let control = open(&disk, &dir()).await.unwrap();
        for number in 0..=seed {
            control.commit(desired(&format!("n{number}"))).await.unwrap();
        }
        let before = control.state();
        close(control, &disk, &dir()).await;
        sim.crash(seed);
        let again = open(&disk, &dir()).await.unwrap();
        assert_eq!(again.state().nodes, before.nodes, "seed {seed}");
        close(again, &disk, &dir()).await;
    }
}

#[tokio::test]
async fn entries_are_folded_in_order_and_rejections_reach_their_proposer() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let control = open(&disk, &dir()).await.unwrap();
    control.commit(Entry::Goal(Goal::Converge(Default::default()))).await.unwrap();
    assert_eq!(control.state().goal, Some(Goal::Converge(Default::default())));
    let refused = control.commit(Entry::LineageFormed).await.unwrap_err();
    assert!(matches!(refused, ControlError::Rejected(Rejected::NotPrepared)), "{refused:?}");
    close(control, &disk, &dir()).await;
}

#[tokio::test]
async fn a_snapshot_replaces_old_entries() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("control");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let control = open(&disk, &dir).await.unwrap();
    for number in 0..1100 {
        control.commit(desired(&format!("n{}", number % 7))).await.unwrap();
    }
    let before = control.state();
    close(control, &disk, &dir).await;
    let snaps = std::fs::read_dir(dir.join("snap")).unwrap().count();
    assert_eq!(snaps, 1);
    assert_eq!(Control::read(&disk, &dir).unwrap(), *before);
    let again = open(&disk, &dir).await.unwrap();
    assert_eq!(again.state().nodes, before.nodes);
    close(again, &disk, &dir).await;
}

/// A transport that drops every message.
#[derive(Debug)]
struct NoOthers;

impl Transport for NoOthers {
    fn send(&self, _: raftpb::Message) {}
}

/// Otherwise the agent would manage its nodes based on stale state.
#[tokio::test]
async fn a_multi_host_agent_opens_with_all_committed_entries_applied() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("control");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let marks = Marks::new(disk.clone(), &directory.path().join("records"), "h1");
    let open = async || {
        let clock = Arc::new(SystemClock);
        Control::open_in_group(disk.clone(), clock, &dir, &marks, |_| Arc::new(NoOthers)).await
    };
    let (control, mut local) = open().await.unwrap();
    let contact =
        local_agent::Contact { member: local.member, host: "h1".into(), address: String::new() };
    let proposal = local_agent::GroupProposal { ballot: 1, group: 7, members: vec![contact] };
    local.promise(proposal.clone(), "h1").unwrap();
    local.begin(proposal).unwrap();
    control.join_group(&local, Arc::new(NoOthers)).unwrap();
    let elected = async {
        while !matches!(control.leadership(), Leadership::Own(_)) {
            control.leadership_changed().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), elected).await.unwrap();
    for number in 0..500 {
        control.commit(desired(&format!("n{number}"))).await.unwrap();
    }
    close(control, &disk, &dir).await;
    let known = Control::read(&disk, &dir).unwrap();
    assert!(known.nodes.len() > 400, "{}", known.nodes.len());
    let (again, _) = open().await.unwrap();
    assert_eq!(again.state().nodes, known.nodes);
    close(again, &disk, &dir).await;
}

#[tokio::test]
async fn a_commit_that_is_canceled_without_a_quorum_leaves_no_waiter() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("control");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let marks = Marks::new(disk.clone(), &directory.path().join("records"), "h1");
    let clock = Arc::new(SystemClock);
    let opened = Control::open_in_group(disk.clone(), clock, &dir, &marks, |_| Arc::new(NoOthers));
    let (control, mut local) = opened.await.unwrap();
    let members =
        [(local.member, "h1"), (local.member ^ 1, "unreachable")].map(|(member, host)| {
            local_agent::Contact { member, host: host.into(), address: String::new() }
        });
    let proposal = local_agent::GroupProposal { ballot: 1, group: 7, members: members.into() };
    local.promise(proposal.clone(), "h1").unwrap();
    local.begin(proposal).unwrap();
    control.join_group(&local, Arc::new(NoOthers)).unwrap();

    let waiters = || control.group.shared.waiters.lock().len();
    let proposed = async {
        while waiters() == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        result = control.commit(Entry::LineageFormed) => panic!("there is no quorum: {result:?}"),
        () = proposed => {}
    }
    assert_eq!(waiters(), 0);
    close(control, &disk, &dir).await;
}

/// R13: never fresh.
#[tokio::test]
async fn a_lost_log_or_identity_is_not_a_fresh_start() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("control");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let control = open(&disk, &dir).await.unwrap();
    close(control, &disk, &dir).await;
    let wal = dir.join("wal");
    disk.rename(&wal, &directory.path().join("elsewhere")).unwrap();
    let lost = open(&disk, &dir).await.unwrap_err();
    assert!(matches!(lost, ControlError::Lost { .. }), "{lost:?}");
    disk.remove_file(&dir.join("identity")).unwrap();
    disk.create_dir_all(&directory.path().join("nodes/n1")).unwrap();
    let lost = open(&disk, &dir).await.unwrap_err();
    assert!(matches!(lost, ControlError::Lost { .. }), "{lost:?}");
}

/// Covers safety rule R13 (docs/internals/invariants.md).
#[tokio::test]
async fn a_damaged_identity_is_unreadable_not_absent() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("control");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let control = open(&disk, &dir).await.unwrap();
    close(control, &disk, &dir).await;
    disk::replace(&*disk, &dir.join("identity"), b"checked-1 0 0\nx").unwrap();
    let damaged = open(&disk, &dir).await.unwrap_err();
    assert!(matches!(damaged, ControlError::Unreadable(_)), "{damaged:?}");
    assert!(matches!(Control::read(&disk, &dir), Err(ControlError::Unreadable(_))));
}

#[tokio::test]
async fn a_missing_directory_is_fresh_and_reading_creates_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("control");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    assert_eq!(Control::read(&disk, &dir).unwrap(), ControlState::default());
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_disk_that_fails_breaks_the_group_and_nothing_is_acknowledged() {
    let sim = SimDisk::new();
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let control = open(&disk, &dir()).await.unwrap();
    sim.fail_sync(1, disk::sim::Fault::Eio);
    let failed = control.commit(desired("n1")).await.unwrap_err();
    assert!(matches!(failed, ControlError::Broken(_)), "{failed:?}");
    assert!(control.state().nodes.is_empty());
    let failed = control.commit(desired("n2")).await.unwrap_err();
    assert!(matches!(failed, ControlError::Broken(_)), "{failed:?}");
}

/// R13: after a power failure at any point, including the first start, the group reopens with every
/// acknowledged entry.
#[tokio::test]
async fn no_acknowledged_entry_is_lost_at_any_power_failure_point() {
    for operations in 1..90 {
        println!("power off after {operations} operations");
        let sim = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        sim.power_off_after(operations);
        let mut acknowledged = Vec::new();
        if let Ok(control) = open(&disk, &dir()).await {
            for number in 0..20 {
                let name = format!("n{number}");
                match control.commit(desired(&name)).await {
                    Ok(_) => acknowledged.push(name),
                    Err(_) => break,
                }
            }
        }
        sim.crash(operations);
        let again = open(&disk, &dir()).await.unwrap();
        let state = again.state();
        for name in acknowledged {
            assert!(state.is_desired(&name), "{name} is lost");
        }
    }
}
