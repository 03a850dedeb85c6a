//! Converts a coordinator's observations into the `Evidence` that production code takes, and lists
//! the rules that tests can break.

use std::collections::BTreeMap;

use base::{Epoch, Index, MemberId, Revision, Term};
use lineage::{
    Attempt, Attestation, Configuration, EntryId, Evidence, HighWater, Hold, LogPosition, LogState,
    RecordState, RecordTrust, Reservation, VoterReport,
};

use crate::world::{CLUSTER, Host, Hosts, Kind, LogExtent, OLD, Recorded, each, length};

/// A safety rule broken on purpose. The model checker must then find a violation, which shows that
/// the rule is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Broken {
    /// Production behaviour.
    Nothing,
    /// An unreachable host counts as dead (R1).
    SilenceIsDeath,
    /// Blocking the old generation is enough to decide, without a majority of the voters' agents.
    BlockingIsEnough,
    /// The longest log is the seed, whatever its term.
    SeedByLength,
    /// Uncommitted configurations are not candidates.
    CommittedOnly,
    /// Promises do not survive a restart of the host.
    ForgottenPromises,
    /// An agent that has lost its record counts as a witness.
    AmnesiacCounts,
    /// An agent whose record was rolled back is trusted without corroboration (R17).
    RestoredAgentCounts,
    /// An agent whose record was rolled back restarts its node without asking the others (R17).
    RestoredAgentStarts,
    /// A log older than its high-water mark counts as intact (R17).
    StaleLogCounts,
    /// A log that satisfies its high-water mark counts as complete, although marks lag.
    MarksProveWhole,
    /// A choice can still be accepted after its attempt was aborted.
    AbortedIsAccepted,
    /// Aborting an attempt also releases a choice that it adopted.
    AdoptedIsAborted,
    /// An adopted choice needs its seed (R19).
    NeverOpenedEmpty,
    /// The seed's log is not checked again before the image is built.
    ImageUnchecked,
    /// Attempts of two control groups are equal if their epochs are.
    EpochsWithoutAuthor,
    /// Choices accepted under earlier attempts are ignored.
    NothingIsAdopted,
    /// An adopted choice keeps its original loss bound.
    AdoptedLossStands,
    /// The seed's uncommitted tail always counts as kept.
    TailIsKept,
    /// The newest voter set need not be supplied when the witnesses do not suffice.
    NoFreshnessProof,
    /// The image is the seed's log alone.
    DeltasIgnored,
    /// Deltas are appended to the seed's whole log, without a comparison.
    TailBeatsDeltas,
    /// Deltas are appended although revisions before them are missing.
    GapIgnored,
    /// Nothing keeps an init script from starting a fenced stock etcd (R3).
    NoGuard,
    /// A stock etcd counts as having reserved what the agent saw it commit (R18).
    MarkIsReservation,
}

/// A coordinator's information about one host in the current attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Observed {
    Nothing,
    Attested(Box<Host>),
    Confirmed(Attempt),
}

/// The parameters of a scenario.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent parameters")]
pub(crate) struct Setting {
    pub(crate) broken: Broken,
    /// The initial voters.
    pub(crate) first: Hosts,
    /// Whether high-water marks are perfectly up to date. Otherwise there are none, which is the
    /// worst possible lag.
    pub(crate) marks: bool,
    /// The initial leader.
    pub(crate) leader: usize,
    /// Whether agents that accepted nothing may time out and restart their node without an abort.
    pub(crate) impatient: bool,
    /// Whether the nodes are stock etcd: they ignore the fence, reserve nothing, and record nothing
    /// outside the data disk. An init script may start them at any time.
    pub(crate) stock: bool,
    pub(crate) trust: RecordTrust,
    /// Whether the recovery follows a change of addresses. Members may still reach each other, so
    /// safety does not depend on the old network being gone.
    pub(crate) moved: bool,
    /// Whether R19 is checked in every state.
    pub(crate) checks_progress: bool,
}

pub(crate) fn member(host: usize) -> MemberId {
    MemberId::new(u64::try_from(host).expect("a few hosts") + 1)
}

pub(crate) fn host_of(member: MemberId) -> usize {
    usize::try_from(member.get()).expect("a few hosts") - 1
}

pub(crate) fn configuration(recorded: Recorded) -> Configuration {
    Configuration {
        index: Index::new(u64::from(recorded.index)),
        term: Term::new(u64::from(recorded.term)),
        voters: each(recorded.voters).map(member).collect(),
        learners: [].into(),
    }
}

/// Builds the evidence of one coordinator.
pub(crate) fn evidence(
    setting: &Setting,
    attempt: Attempt,
    observed: &[Observed],
    listed: Option<Recorded>,
) -> Evidence {
    let mut reports = BTreeMap::new();
    for (host, report) in observed.iter().enumerate() {
        let report = match report {
            Observed::Nothing if setting.broken == Broken::SilenceIsDeath => confirmed(attempt),
            Observed::Nothing => continue,
            Observed::Confirmed(said_for) => confirmed(*said_for),
            Observed::Attested(host_seen) if setting.stock => {
                VoterReport::Attested(Box::new(attested_stock(setting, host_seen)))
            }
            Observed::Attested(host_seen) => {
                VoterReport::Attested(Box::new(attested(setting, host_seen)))
            }
        };
        reports.insert(member(host), report);
    }
    let needs_no_list = matches!(setting.broken, Broken::SilenceIsDeath | Broken::NoFreshnessProof);
    let first = Recorded { index: 0, term: 0, voters: setting.first };
    let listed = if needs_no_list { Some(first) } else { listed }.map(configuration);
    Evidence {
        cluster: CLUSTER,
        replaces: OLD,
        attempt,
        reports,
        listed,
        restart_failed: true,
        trust: setting.trust,
    }
}

fn confirmed(attempt: Attempt) -> VoterReport {
    VoterReport::Confirmed { by: String::new(), attempt }
}

fn attested(setting: &Setting, host: &Host) -> Attestation {
    let broken = setting.broken;
    let record = match host.record {
        RecordState::Absent if broken == Broken::AmnesiacCounts => RecordState::Intact,
        RecordState::Unproven if broken == Broken::RestoredAgentCounts => RecordState::Intact,
        known => known,
    };
    let mut fence = host.fence.clone();
    if broken == Broken::NothingIsAdopted && fence.accepted().is_some() {
        fence.hold = Hold::Promised;
    }
    let kept = record == RecordState::Intact || record == RecordState::Unproven && !host.reverted;
    let dir = if host.rebuilt { Epoch::new(2) } else { OLD };
    let log = match (host.disk, host.rebuilt) {
        (false, _) => LogState::Empty,
        (true, true) => LogState::Foreign(String::new()),
        (true, false) => LogState::Intact(position(host)),
    };
    let whole = matches!(broken, Broken::MarksProveWhole | Broken::StaleLogCounts);
    Attestation {
        record,
        fence,
        dir_lineage: host.disk.then_some(dir),
        log,
        applied: Index::new(u64::from(host.commit)),
        configurations: configurations(setting, host),
        mark: kept.then(|| mark(setting, host)).flatten(),
        reservation: (host.record != RecordState::Absent)
            .then(|| reservation(if host.reverted { LogExtent::default() } else { host.extent })),
        saw_the_end: !host.booted || whole,
        stock_voters: None,
    }
}

/// The report about a stock etcd. Its agent knows only the initial voters and the commit index.
fn attested_stock(setting: &Setting, host: &Host) -> Attestation {
    let report = attested(setting, &Host { recorded: Vec::new(), ..host.clone() });
    let mark = report.mark.map(|mark| HighWater { acknowledged: Index::default(), ..mark });
    if setting.broken == Broken::MarkIsReservation {
        let reservation = mark.map(|mark| Reservation { term: mark.term, index: mark.commit });
        return Attestation { mark, reservation, ..report };
    }
    Attestation {
        mark,
        reservation: None,
        configurations: if host.disk { report.configurations.clone() } else { Vec::new() },
        stock_voters: Some(each(setting.first).map(member).collect()),
        ..report
    }
}

/// The position of the host's log.
pub(crate) fn position(host: &Host) -> LogPosition {
    let (term, index) = host.last();
    LogPosition {
        term: Term::new(u64::from(host.term)),
        commit: Index::new(u64::from(host.commit)),
        last: EntryId { term: Term::new(u64::from(term)), index: Index::new(u64::from(index)) },
    }
}

/// The configurations in the host's record and log, including uncommitted ones.
fn configurations(setting: &Setting, host: &Host) -> Vec<Configuration> {
    let mut all = vec![Recorded { index: 0, term: 0, voters: setting.first }];
    all.extend(&host.recorded);
    for (at, entry) in host.log.iter().enumerate() {
        if let Kind::Voters(voters) = entry.kind {
            let index = length(&host.log[..=at]);
            all.push(Recorded { index, term: entry.term, voters });
        }
    }
    all.sort_unstable();
    all.dedup();
    let committed = host.commit;
    all.retain(|known| setting.broken != Broken::CommittedOnly || known.index <= committed);
    all.into_iter().map(configuration).collect()
}

fn reservation(extent: LogExtent) -> Reservation {
    Reservation {
        term: Term::new(u64::from(extent.term)),
        index: Index::new(u64::from(extent.highest)),
    }
}

fn mark(setting: &Setting, host: &Host) -> Option<HighWater> {
    let is_there = setting.marks && setting.broken != Broken::StaleLogCounts;
    is_there.then(|| HighWater {
        term: Term::new(u64::from(host.extent.term)),
        acknowledged: Index::new(u64::from(host.extent.acknowledged)),
        commit: Index::new(u64::from(host.extent.commit)),
        revision: Revision::default(),
    })
}
