//! A fake host with one `etcd-node`: its process, its data disk and its member record.

use std::sync::{Arc, atomic::AtomicI64};

use base::{ClusterId, Epoch, MemberId};
use disk::sim::SimDisk;
use lineage::{
    Attestation, Blueprint, Configuration, EntryId, Fence, FenceRequest, HighWater, Hold,
    LogPosition, LogState, RecordState, Refusal, Reservation,
};
use plan::DataDir;
use spec::{Launch, LeaderPreference};
use tokio::time::{Duration, Instant};

/// A node exits right after its start if this is its `snapshot-count`.
pub(super) const BAD_SETTING: u32 = 66_666;
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(8);
/// This many exits in a row are a crash loop.
pub(super) const RESTART_LIMIT: u32 = 3;

/// The `snapshot-count`, which stands for all settings.
pub(super) fn setting(launch: &Launch) -> u32 {
    launch.environment["ETCD_SNAPSHOT_COUNT"].parse().unwrap()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Link {
    #[default]
    Connected,
    Isolated,
    PoweredOff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum ProcessState {
    #[default]
    Stopped,
    Starting {
        until: Instant,
    },
    Running,
    BackingOff {
        until: Instant,
    },
    Removed,
}

/// The content of a data directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemberData {
    pub(super) epoch: Epoch,
    pub(super) cluster: ClusterId,
    pub(super) member: MemberId,
    pub(super) last: EntryId,
}

/// The member record, which survives the loss of the data disk.
#[derive(Debug, Default)]
pub(super) struct MemberRecord {
    pub(super) epoch: Epoch,
    pub(super) had_data: bool,
    pub(super) configurations: Vec<Configuration>,
    pub(super) reservation: Option<Reservation>,
}

/// Everything that is lost with the data disk.
#[derive(Debug, Default)]
pub(super) struct DataDisk {
    pub(super) member: Option<MemberData>,
    /// The epoch of a recovery's image.
    pub(super) image: Option<Epoch>,
    pub(super) prepared: Option<Blueprint>,
    pub(super) staged: Option<Blueprint>,
    /// This member has stored wrong values since this revision.
    pub(super) corrupt_since: Option<(MemberId, i64)>,
}

impl DataDisk {
    pub(super) fn is_corrupt(&self) -> bool {
        self.corrupt_since.zip(self.member).is_some_and(|((id, _), data)| id == data.member)
    }
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) host: String,
    pub(super) preference: LeaderPreference,
    /// Counts the reboots.
    pub(super) boots: u32,
    pub(super) agent_starts: u32,
    pub(super) clock_ahead_s: Arc<AtomicI64>,
    pub(super) link: Link,
    pub(super) process: ProcessState,
    pub(super) started: Option<Instant>,
    /// Counts the starts.
    pub(super) pid: u32,
    pub(super) exits: u32,
    /// The configuration of the last start.
    pub(super) launch: Option<Launch>,
    /// The member that the last start was meant for.
    pub(super) identity: Option<MemberData>,
    /// Whether this process has answered a read.
    pub(super) was_ready: bool,
    pub(super) has_run_since_boot: bool,
    pub(super) disk: DataDisk,
    pub(super) record: Option<MemberRecord>,
    pub(super) fence: Option<Fence>,
    /// Holds the agent's state directory.
    pub(super) system_disk: Arc<SimDisk>,
    /// The last index of the control log that this host has applied.
    pub(super) applied: usize,
    /// The highest revision that its clients have seen; 0 if the schedule does not track it.
    pub(super) revision: i64,
    pub(super) preparation_steps: u32,
    pub(super) last_fault: Option<Instant>,
    pub(super) last_unhealthy: Option<Instant>,
}

impl Node {
    pub(super) fn boot_id(&self) -> String {
        format!("{}-{}", self.name, self.boots)
    }

    pub(super) fn is_alive(&self) -> bool {
        matches!(self.process, ProcessState::Starting { .. } | ProcessState::Running)
    }

    /// The member that takes part in Raft through this node.
    pub(super) fn active_member(&self) -> Option<MemberData> {
        self.disk
            .member
            .filter(|_| self.process == ProcessState::Running && self.link == Link::Connected)
    }

    pub(super) fn holds(&self, member: MemberId) -> bool {
        self.disk.member.is_some_and(|it| it.member == member)
    }

    pub(super) fn is_starting(&self) -> bool {
        !self.was_ready && self.started.is_some_and(|it| it.elapsed() < READY_TIMEOUT)
    }

    pub(super) fn stop(&mut self) {
        if self.process != ProcessState::Removed {
            self.process = ProcessState::Stopped;
        }
    }

    /// Ends the process unexpectedly.
    pub(super) fn crash(&mut self) {
        if self.is_alive() {
            self.exits += 1;
            let delay = if self.exits < RESTART_LIMIT { 500 } else { 30_000 };
            self.process =
                ProcessState::BackingOff { until: Instant::now() + Duration::from_millis(delay) };
        }
    }

    /// The state of the data directory, given the epoch that the agent knows.
    pub(super) fn data_dir(&self, epoch: Epoch) -> DataDir {
        let record = self.record.as_ref().filter(|_| !self.is_alive());
        let fence = record.and(self.fence.as_ref());
        match self.disk.member {
            _ if fence.is_some_and(|it| it.hold != Hold::Free) => DataDir::Fenced,
            Some(found) if fence.is_some_and(|it| found.epoch < it.lineage.max(epoch)) => {
                DataDir::Stale
            }
            Some(MemberData { cluster, member, .. }) => DataDir::Formed { cluster, member },
            None if record.is_some_and(|it| it.had_data) => DataDir::Emptied,
            None => DataDir::Empty,
        }
    }

    /// The report for a recovery, which includes the new fence.
    pub(super) fn attest(
        &self,
        member: MemberId,
        request: &FenceRequest,
    ) -> Result<Attestation, Refusal> {
        let fence =
            self.fence.clone().unwrap_or_else(|| Fence::new(request.cluster, request.replaces));
        let record = self.record.as_ref().filter(|it| it.epoch >= request.replaces);
        Ok(Attestation {
            record: match (&self.record, self.has_run_since_boot) {
                (None, _) => RecordState::Absent,
                (Some(_), true) => RecordState::Intact,
                (Some(_), false) => RecordState::Unproven,
            },
            fence: fence.promise(request)?,
            dir_lineage: self.disk.member.map(|it| it.epoch),
            log: match self.disk.member {
                None => LogState::Empty,
                Some(found) if found.member != member => {
                    LogState::Foreign("the WAL belongs to another member".to_owned())
                }
                Some(MemberData { last, .. }) => {
                    LogState::Intact(LogPosition { term: last.term, commit: last.index, last })
                }
            },
            applied: self.disk.member.map_or_default(|it| it.last.index),
            configurations: record.map_or_default(|it| it.configurations.clone()),
            mark: (self.revision > 0).then(|| HighWater {
                revision: base::Revision::new(self.revision),
                ..HighWater::default()
            }),
            reservation: record.and_then(|it| it.reservation),
            saw_the_end: self.has_run_since_boot,
            stock_voters: None,
        })
    }
}
