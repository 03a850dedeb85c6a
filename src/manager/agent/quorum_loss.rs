//! Pure functions that decide, from an ordinary observation, whether the quorum appears permanently
//! lost, and whether the spec allows an automatic repair now.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use control::{
    ControlState, Replacement,
    recovery::{Phase, Recovery},
};
use plan::{DataDir, Fact, Observation, Process};
use spec::{RecoveryMode, RecoverySpec};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Initial delay after an aborted automatic recovery. It doubles each time.
const ABORTED_PAUSE: Duration = Duration::from_secs(30);

const MANUAL: &str = "run `etcd-manager recover` to recover manually";

/// The spec, or one of its rate limits (R16), forbids an automatic repair.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PolicyRefusal {
    #[error("`[recovery] mode` is \"{0}\"; {MANUAL}")]
    Mode(&'static str),
    #[error("the daily limit of automatic recoveries is reached ({0}); {MANUAL}")]
    DailyRecoveries(usize),
    #[error(
        "{node} has lost its data, but was already replaced automatically {count} times within a \
         day. Check its disk, then run `etcd-manager apply` to replace it again"
    )]
    DailyReplacements { node: String, count: usize },
    #[error("after recovery {id}, no automatic recovery starts before {}; {MANUAL}", humantime::format_rfc3339_seconds(*until))]
    CoolDown { id: u64, until: SystemTime },
    #[error("recovery {id} needs a decision: {reason}")]
    NeedsDecision { id: u64, reason: String },
    /// The only case that is retried without an operator before the cool-down ends.
    #[error("recovery {id} failed ({reason}); another attempt follows")]
    BackingOff { id: u64, reason: String },
}

/// The reason why restarts cannot restore the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grounds {
    /// The voters that are not running and whose data is missing or damaged.
    pub(crate) lost: Vec<String>,
    /// The voters on unreachable hosts.
    pub(crate) unreachable: Vec<String>,
    /// The total number of voters.
    pub(crate) voters: usize,
    /// Whether the unreachable voters could still form a quorum with the intact ones.
    pub(crate) depends_on_unreachable: bool,
}

/// Returns the grounds if some voter has lost its data, the reachable intact voters are no quorum,
/// and the agents of a majority are reachable. A voter that may be running never counts as lost,
/// whatever its directory holds.
pub(crate) fn grounds(voters: &[String], observation: &Observation) -> Option<Grounds> {
    if observation.members.known().is_some() {
        return None;
    }
    let (mut lost, mut unreachable) = (Vec::new(), Vec::new());
    for name in voters {
        let Some(node) = observation.node(name) else {
            unreachable.push(name.clone());
            continue;
        };
        match (&node.process, &node.data_dir) {
            (Fact::Unknown(_), Fact::Unknown(_)) => unreachable.push(name.clone()),
            // A replacement has removed it, and lost the quorum before it could record that.
            (Fact::Known(Process::Removed), _) => lost.push(name.clone()),
            (Fact::Known(process), Fact::Known(dir)) if is_lost(process, *dir) => {
                lost.push(name.clone());
            }
            _ => {}
        }
    }
    let quorum = voters.len() / 2 + 1;
    let rest = voters.len() - lost.len();
    let depends_on_unreachable = rest >= quorum;
    // Unreachable hosts alone are an outage, not a loss.
    let is_beyond = !lost.is_empty() && rest - unreachable.len() < quorum;
    let most_answer = voters.len() - unreachable.len() >= quorum;
    let voters = voters.len();
    (is_beyond && most_answer).then_some(Grounds {
        lost,
        unreachable,
        voters,
        depends_on_unreachable,
    })
}

/// Returns the grounds if no quorum is possible even with the unreachable hosts, so that waiting for
/// a healthy member is futile.
pub(crate) fn lost_majority(state: &ControlState, observation: &Observation) -> Option<Grounds> {
    grounds(&voters(state), observation).filter(|grounds| !grounds.depends_on_unreachable)
}

/// The nodes that vote, according to the control state.
pub fn voters(state: &ControlState) -> Vec<String> {
    let Some(lineage) = state.formed_lineage() else { return Vec::new() };
    let votes = |node: &&str| lineage.joined.get(*node).is_none_or(|joined| joined.votes);
    lineage.members().filter(votes).map(str::to_owned).collect()
}

/// The members that can be replaced: they are not running, their data is lost or damaged, and the
/// cluster has a quorum.
pub(crate) fn lost_alongside_a_quorum(observation: &Observation) -> BTreeSet<String> {
    if observation.members.known().is_none() {
        return BTreeSet::new();
    }
    let lost = observation.nodes.iter().filter(|node| match (&node.process, &node.data_dir) {
        (Fact::Known(process), Fact::Known(dir)) => is_lost(process, *dir),
        _ => false,
    });
    lost.map(|node| node.name.clone()).collect()
}

/// Checks the daily limit for replacing a member automatically (R16). A disk that keeps losing data
/// needs an operator.
pub(crate) fn may_replace(
    spec: &RecoverySpec,
    past: &[Replacement],
    node: &str,
    now_ms: u64,
) -> Result<(), PolicyRefusal> {
    let recent = past.iter().filter(|it| it.node == node);
    let recent = recent.filter(|it| now_ms.saturating_sub(it.at_ms) < DAY_MS).count();
    if recent < usize::try_from(spec.per_day).unwrap_or(usize::MAX) {
        return Ok(());
    }
    Err(PolicyRefusal::DailyReplacements { node: node.to_owned(), count: recent })
}

/// Whether a host with `here` voters may start them although `unreachable` other voters are unconfirmed.
/// It may if the two together are no quorum: every quorum of the old cluster then includes a host
/// that would know of a recovery.
pub(crate) const fn misses_nothing(voters: usize, here: usize, unreachable: usize) -> bool {
    unreachable == 0 || here + unreachable < voters / 2 + 1
}

const fn is_lost(process: &Process, dir: DataDir) -> bool {
    let rests = matches!(process, Process::Stopped { .. } | Process::CrashLoop { .. });
    let gone = matches!(dir, DataDir::Empty | DataDir::Emptied | DataDir::Damaged | DataDir::Stale);
    rests && gone
}

impl std::fmt::Display for Grounds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (count, voters) = (self.lost.len(), self.voters);
        let lost = self.lost.join(", ");
        write!(f, "the data of {count} of {voters} voters is lost or damaged ({lost})")?;
        if self.depends_on_unreachable {
            let unreachable = self.unreachable.join(", ");
            return write!(
                f,
                ", and a quorum is impossible without the hosts of {unreachable}, which are unreachable"
            );
        }
        write!(f, ", so a quorum is impossible unless a disk is merely unmounted")?;
        if !self.unreachable.is_empty() {
            write!(f, "; the hosts of {} are unreachable", self.unreachable.join(", "))?;
        }
        Ok(())
    }
}

/// Checks the mode and the rate limits for starting an automatic recovery (R16).
pub(crate) fn may_begin(
    spec: &RecoverySpec,
    past: &[Recovery],
    now_ms: u64,
) -> Result<(), PolicyRefusal> {
    match spec.mode {
        RecoveryMode::Auto => {}
        RecoveryMode::Ask => return Err(PolicyRefusal::Mode("ask")),
        RecoveryMode::Off => return Err(PolicyRefusal::Mode("off")),
    }
    let own = || past.iter().filter(|recovery| !recovery.request.manual);
    let ended = |recovery: &Recovery| recovery.ended_ms.unwrap_or(recovery.started_ms);
    let since = |at_ms: u64| Duration::from_millis(now_ms.saturating_sub(at_ms));
    let recent = |it: &&Recovery| now_ms.saturating_sub(it.started_ms) < DAY_MS;
    let done = own().filter(|it| it.phase.has_opened()).filter(recent).count();
    if done >= usize::try_from(spec.per_day).unwrap_or(usize::MAX) {
        return Err(PolicyRefusal::DailyRecoveries(done));
    }
    if let Some(last) = own().rfind(|it| it.phase.has_opened())
        && since(ended(last)) < spec.cool_down
    {
        let until = UNIX_EPOCH + Duration::from_millis(ended(last)) + spec.cool_down;
        return Err(PolicyRefusal::CoolDown { id: last.id, until });
    }
    // Another attempt would stop the nodes again, and most likely find the same.
    if let Some(last) = own().next_back().filter(|it| it.phase == Phase::Aborted)
        && let Some(salvage) = last.salvage.as_ref().filter(|it| !it.objections.is_empty())
        && let Some(refusal) = last.refusal(salvage)
        && since(ended(last)) < spec.cool_down
    {
        return Err(PolicyRefusal::NeedsDecision { id: last.id, reason: refusal });
    }
    let vain = own().rev().take_while(|it| it.phase == Phase::Aborted).count();
    if let Some(last) = own().next_back().filter(|_| vain > 0) {
        let doubled = u32::try_from(vain - 1).unwrap_or(u32::MAX).min(10);
        let pause = base::Backoff::new(ABORTED_PAUSE, spec.cool_down).nth(doubled);
        if since(ended(last)) < pause {
            let why = last.timeline.last().map_or_default(|event| event.text.clone());
            return Err(PolicyRefusal::BackingOff { id: last.id, reason: why });
        }
    }
    Ok(())
}
