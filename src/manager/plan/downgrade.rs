//! Plans etcd's downgrade protocol: enable the downgrade, wait until every member has lowered its
//! storage version, then restart the members. etcd holds the protocol's state, so an interrupted
//! downgrade resumes from the observation alone.

use base::versions::{Capability, Program, Release};
use spec::{Binary, ClusterSpec, Launch, NodeSpec};

use crate::{
    action::{Action, Note, NoteKind},
    assessment::Assessment,
    change, etcd_version,
    forecast::Forecast,
    membership,
    observation::{DataFormat, NodeObservation, Observation, Process},
    preconditions,
    release::note,
    table::NodeDecision,
};

const NO_NEW_MEMBER: &str = "stock etcd admits no new member while a downgrade is enabled";
const ENABLE: &str = "a backup is taken first; etcd then lowers the cluster version, and each member its storage version";

/// Plans the step that enables or cancels a downgrade. Returns `None` if members must not be
/// changed or restarted yet.
pub(crate) fn prepare(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    let observation = assessment.observation;
    let Some(oldest) = observation.oldest_release() else { return Some(()) };
    let mut enabled = observation.downgrade_target();
    if let Some(why) = enabled.and_then(|to| reason_to_cancel(assessment, to, oldest))
        && observation.members.known().is_some()
    {
        forecast.step(Action::CancelDowngrade, why);
        enabled = None;
    }
    // A switch has its own refusals.
    let next = nodes(assessment).filter(|node| !node.changes_format());
    let next = next.filter_map(NodeObservation::next_program);
    let Some(to) = next.map(Program::release).min().filter(|to| *to <= oldest) else {
        return Some(());
    };
    let lagging = nodes(assessment).find(|node| {
        node.desired_release().is_some_and(|desired| desired == to && node.has_storage_above(to))
    });
    if to == oldest {
        let Some(node) = lagging else { return Some(()) };
        let text = format!("its restart waits until it has lowered its storage version to {to}");
        forecast.notes.push(note(NoteKind::Wait, Some(&node.name), text, ""));
        return None;
    }
    if unsupported(oldest, to).is_none() && needs_repair(assessment) {
        if enabled.is_some() {
            forecast.step(Action::CancelDowngrade, NO_NEW_MEMBER);
        }
        change::changes(assessment, forecast);
        let text =
            format!("the downgrade to {to} follows once all members have rejoined on {oldest}");
        forecast.notes.push(note(NoteKind::Wait, None, text, ""));
        return None;
    }
    if enabled == Some(to) && lagging.is_none() && !changes_members(assessment) {
        return Some(());
    }
    if let Some(note) = overwritten(assessment, oldest).filter(|_| enabled.is_none()) {
        // The node's other notes describe symptoms of this.
        forecast.notes.retain(|other| other.node != note.node);
        forecast.notes.push(note);
        return None;
    }
    if let Some(note) = refusal(assessment, oldest, to).or_else(|| obstacle(assessment, forecast)) {
        forecast.notes.push(note);
        return None;
    }
    forecast.step(Action::EnableDowngrade { to: to.to_string() }, ENABLE);
    Some(())
}

/// The observations of the spec's nodes.
fn nodes<'a>(assessment: &'a Assessment<'_>) -> impl Iterator<Item = &'a NodeObservation> {
    assessment.spec.nodes.iter().filter_map(|node| assessment.observation.node(&node.name))
}

/// Once one member runs the older release, it keeps the cluster version low without the protocol.
fn reason_to_cancel(assessment: &Assessment<'_>, to: Release, oldest: Release) -> Option<String> {
    if nodes(assessment).filter_map(NodeObservation::desired_release).any(|desired| desired != to) {
        return Some(format!("a downgrade to {to} is enabled, but the spec does not ask for {to}"));
    }
    (oldest <= to && changes_members(assessment)).then(|| NO_NEW_MEMBER.to_owned())
}

fn joins(assessment: &Assessment<'_>, node: &NodeSpec) -> bool {
    let joins = [NodeDecision::Join, NodeDecision::Rejoin, NodeDecision::Replace];
    assessment.decision(&node.name).is_some_and(|decision| joins.contains(&decision))
        || membership::listed(assessment, &node.name).is_some_and(|member| member.learner)
}

fn moves_or_removes(assessment: &Assessment<'_>) -> bool {
    assessment.spec.nodes.iter().any(|node| membership::has_outdated_peer_urls(assessment, node))
        || membership::dropped(assessment).iter().any(|it| it.listed.is_some())
}

fn changes_members(assessment: &Assessment<'_>) -> bool {
    assessment.spec.nodes.iter().any(|node| joins(assessment, node)) || moves_or_removes(assessment)
}

/// Whether the members differ from the spec only because some were lost, and can rejoin on the current release.
fn needs_repair(assessment: &Assessment<'_>) -> bool {
    let can_rejoin = |node: &NodeSpec| {
        let is_lost = assessment.decision(&node.name) == Some(NodeDecision::Replace)
            && !assessment.is_renewed(&node.name);
        (is_lost || assessment.history.is_started)
            && current_launch(assessment.observation, &node.name).is_some()
    };
    changes_members(assessment)
        && !moves_or_removes(assessment)
        && assessment.spec.nodes.iter().filter(|node| joins(assessment, node)).all(can_rejoin)
}

/// The launch of a member on the cluster's release, if the spec's program for `node` is too old to join.
pub(crate) fn current_launch<'a>(observation: &'a Observation, node: &str) -> Option<&'a Launch> {
    let oldest = observation.oldest_release()?;
    let next = observation.node(node).filter(|it| !it.changes_format())?.next_program();
    let next =
        next.filter(|it| it.release() < oldest && unsupported(oldest, it.release()).is_none())?;
    let format = if next.is_ours { DataFormat::EtcdNode } else { DataFormat::Stock };
    observation.nodes.iter().find_map(|other| {
        let Process::Running(run) = other.process.known()? else { return None };
        let fits = other.version()?.release == oldest && other.format() == Some(format);
        (fits && !run.is_binary_replaced).then_some(&run.launch)
    })
}

/// The spec with which a learner must start, if that of a pending downgrade would be rejected by the cluster.
#[must_use]
pub fn spec_for_learner(
    spec: &ClusterSpec,
    observation: &Observation,
    node: &str,
) -> Option<ClusterSpec> {
    let observation = etcd_version::resolve(spec, observation);
    let current = current_launch(&observation, node)?;
    let mut spec = ClusterSpec { etcd_version: current.etcd_version(), ..spec.clone() };
    for node in spec.nodes.iter_mut().filter(|node| node.binary != Binary::InTree) {
        node.binary = Binary::Path(current.binary.clone());
    }
    Some(spec)
}

/// A node whose supervisor keeps starting an older release that was installed over its binary. It
/// cannot become healthy, so the downgrade could never start.
fn overwritten(assessment: &Assessment<'_>, from: Release) -> Option<Note> {
    assessment.spec.nodes.iter().find_map(|node| {
        let observed = assessment.observed(&node.name).filter(|observed| observed.status.known().is_none())?;
        let launch = match observed.process.known()? {
            Process::BackingOff { launch, .. } | Process::CrashLoop { launch, .. } => launch,
            Process::Starting(run) if !run.is_binary_replaced => &run.launch,
            _ => return None,
        };
        let next = observed.next_program().filter(|next| !next.is_ours && next.release() < from)?;
        let last = observed.version().filter(|last| last.release >= from)?;
        let path = launch.binary.display();
        let text = format!("it cannot start, because {path} is now {next}, below the cluster version {from}");
        let remedy = format!(
            "reinstall etcd {last} at {path} on every host, then run `etcd-manager apply`. To downgrade afterwards, install the older release at another path and set `binary` to it"
        );
        (launch.binary == node.binary.resolve(&assessment.observation.manager))
            .then(|| note(NoteKind::Refused, Some(&node.name), text, &remedy))
    })
}

/// Why etcd has no protocol for this downgrade, and the route that works instead.
pub(crate) fn unsupported(from: Release, to: Release) -> Option<(String, String)> {
    let previous = Release { minor: from.minor.saturating_sub(1), ..from };
    let restore = format!(
        "create a new {to} cluster and copy the data with `etcd-manager backup export` and `etcd-manager restore --from-snapshot`"
    );
    let (why, remedy) = if !from.can(Capability::Downgrade) {
        (format!("{from} has no downgrade protocol"), format!("stay on {from}, or {restore}"))
    } else if to >= previous {
        return None;
    } else if (Release { minor: to.minor + 1, ..to }).can(Capability::Downgrade) {
        let remedy = format!("downgrade to {previous} first, then to this version");
        ("it downgrades one minor version at a time".to_owned(), remedy)
    } else {
        (format!("no downgrade protocol leads to {to}"), restore)
    };
    let text = format!(
        "cannot downgrade from {from} to {to}: etcd does not start below the cluster version, and {why}"
    );
    Some((text, remedy))
}

fn refusal(assessment: &Assessment<'_>, from: Release, to: Release) -> Option<Note> {
    let refused = |node: Option<&str>, why: &str, remedy: &str| {
        Some(note(NoteKind::Refused, node, format!("cannot downgrade to {to}: {why}"), remedy))
    };
    if let Some((text, remedy)) = unsupported(from, to) {
        return Some(note(NoteKind::Refused, None, text, &remedy));
    }
    if changes_members(assessment) || !membership::unknown_members(assessment).is_empty() {
        let remedy = format!(
            "make the members match the spec on {from} first: set `binary` or `etcd-version` back and apply, then downgrade"
        );
        return refused(None, "the members differ from the spec", &remedy);
    }
    let stays = |node: &&NodeObservation| node.desired_release().is_some_and(|it| it != to);
    if let Some(node) = nodes(assessment).find(stays) {
        let why = "a downgrade covers the whole cluster, but this node has another version";
        let remedy = format!(
            "set `binary` to a {to} for all stock nodes, and `etcd-version = \"{to}\"` for `etcd-node`"
        );
        return refused(Some(&node.name), why, &remedy);
    }
    let is_old = |node: &&NodeObservation| node.is_healthy() && node.compatibility.is_none();
    if let Some(node) = nodes(assessment).find(is_old) {
        let host = assessment.spec.node(&node.name).map_or("its host", |node| &node.host);
        let why = format!("the agent on {host} does not report storage versions");
        return refused(Some(&node.name), &why, "upgrade etcd-manager on that host");
    }
    if assessment.spec.backup.is_none() {
        let why = "a verified backup must be taken first, and backups are off";
        return refused(None, why, "turn them on under `[backup]`");
    }
    let [.., newest] = Release::KNOWN;
    if from > newest && assessment.spec.backup.as_ref().is_some_and(|it| it.verify) {
        let why = format!("it needs a verified backup, and this build cannot verify one of {from}");
        let remedy = "to downgrade with an unverified backup, set `verify = false` under [backup] \
            until the downgrade has finished";
        return refused(None, &why, remedy);
    }
    None
}

/// Every member must take part, because each lowers its own storage version.
fn obstacle(assessment: &Assessment<'_>, forecast: &Forecast) -> Option<Note> {
    if let Some(missing) = preconditions::note(assessment, None, "the downgrade cannot be enabled")
    {
        return Some(missing);
    }
    let is_ready = |node: &str| {
        forecast.is_healthy(node)
            && assessment.observed(node).is_some_and(|observed| observed.status.known().is_some())
    };
    let waiting = assessment.spec.nodes.iter().find(|node| !is_ready(&node.name))?;
    let text = "the downgrade waits until this node is healthy".to_owned();
    Some(note(NoteKind::Wait, Some(&waiting.name), text, ""))
}
