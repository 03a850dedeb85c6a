//! The rules of `etcd-version`. The version of an `etcd-node` is a setting, so it is first resolved
//! to the version that the node will report. The rules for upgrades and downgrades then treat it
//! like a stock binary of that version.

use base::versions::{NodeVersion, Program, Release, VERSION_SETTING_VARIABLE};
use spec::{Binary, ClusterSpec, NodeSpec};

use crate::{
    action::{Action, Note, NoteKind, Plan},
    assessment::Assessment,
    observation::{DataFormat, Fact, NodeObservation, Observation, Process},
    release::note,
};

/// The observation with the version that each `etcd-node` would report once it is started. Without
/// the key, that is the cluster's, which an enabled downgrade has already lowered.
pub(crate) fn resolve(spec: &ClusterSpec, observation: &Observation) -> Observation {
    let cluster = observation.downgrade_target().or_else(|| observation.last_release());
    let followed = cluster.map_or(NodeVersion::V3_5, NodeVersion::nearest);
    let version = spec.etcd_version.unwrap_or(followed);
    let mut resolved = observation.clone();
    for node in resolved.nodes.iter_mut().filter(|node| node.is_program_ours) {
        node.program = Fact::Known(version.full().to_owned());
    }
    if observation.downgrade_target().is_none() {
        resolved.nodes.iter_mut().for_each(|node| ignore_idle_change(spec, node));
    }
    resolved
}

/// Treats a process as if it had the spec's key, if a restart with it would change nothing. Stock etcd
/// never sees the key, and an `etcd-node` without it follows the cluster.
fn ignore_idle_change(spec: &ClusterSpec, node: &mut NodeObservation) {
    let Some((running, next)) = node.version().zip(node.next_program()) else { return };
    if running.release != next.release() || node.changes_format() {
        return;
    }
    if let Fact::Known(Process::Running(run) | Process::Starting(run)) = &mut node.process
        && (!next.is_ours || run.launch.etcd_version().is_none())
    {
        let environment = &mut run.launch.environment;
        environment.remove(VERSION_SETTING_VARIABLE);
        environment.extend(
            spec.etcd_version.map(|it| (VERSION_SETTING_VARIABLE.to_owned(), it.to_string())),
        );
    }
}

/// The reasons why the nodes cannot run the version that the spec asks for.
pub(crate) fn refusals(assessment: &Assessment<'_>) -> Vec<Note> {
    let refusal = |node: &NodeSpec| {
        let observed = assessment.observed(&node.name)?;
        let (text, remedy) = unknown_binary(assessment, node, observed)
            .or_else(|| mismatch(assessment, node, observed))
            .or_else(|| switch_changes_version(assessment, observed))?;
        Some(note(NoteKind::Refused, Some(&node.name), text, &remedy))
    };
    assessment.spec.nodes.iter().filter_map(refusal).chain(stopped_downgrade(assessment)).collect()
}

/// Drops the restarts from a plan while the cluster version trails an upgrade that has just finished.
/// A node that is restarted now would follow the previous version, or skip one. The plan must have
/// been checked, so that a spec is refused at once and not after the wait.
pub(crate) fn await_cluster_version(
    plan: &mut Plan,
    spec: &ClusterSpec,
    observation: &Observation,
) {
    let oldest = observation.oldest_release().filter(|oldest| *oldest > Release::V3_5);
    let Some(oldest) = oldest.filter(|_| observation.downgrade_target().is_none()) else { return };
    let trails = |node: &NodeObservation| {
        node.is_healthy()
            && node.format() == Some(DataFormat::EtcdNode)
            && changes_setting(spec, node)
            && node.storage_version().is_none_or(|stored| stored < oldest)
    };
    let first = plan.steps.iter().position(|step| {
        step.action.restarted().is_some()
            || matches!(step.action, Action::EnableDowngrade { .. } | Action::MoveLeader { .. })
    });
    if let Some(first) = first
        && !plan.is_refused()
        && observation.nodes.iter().any(trails)
    {
        plan.steps.truncate(first);
        let text = format!("restarts wait until etcd has raised the cluster version to {oldest}");
        plan.notes.push(note(NoteKind::Wait, None, text, ""));
    }
}

/// The addition to a restart's reason if the key upgrades the node. The change of the setting does
/// not show that if the key was unset.
pub(crate) fn upgrade_remark(assessment: &Assessment<'_>, node: &NodeSpec) -> Option<String> {
    let spec = assessment.spec;
    let observed =
        assessment.observed(&node.name).filter(|observed| changes_setting(spec, observed))?;
    let (from, to) = (observed.version()?.release, spec.etcd_version?.release());
    let backup = if spec.backup.is_some() { "" } else { ", without a backup" };
    (from < to).then(|| format!(" (upgrade from {from} to {to}{backup})"))
}

/// The addition to the reason for a bootstrap if the bundled `etcd-node` gets its default version.
pub(crate) fn default_remark(spec: &ClusterSpec) -> &'static str {
    let is_bundled = spec.nodes.iter().any(|node| node.binary == Binary::InTree);
    if is_bundled && spec.etcd_version.is_none() {
        "; without `etcd-version`, it runs as etcd 3.5"
    } else {
        ""
    }
}

/// The text and the remedy of a refusal.
type Refusal = (String, String);

/// Whether the node runs with another `etcd-version` than the spec's.
fn changes_setting(spec: &ClusterSpec, observed: &NodeObservation) -> bool {
    matches!(observed.process.known(), Some(Process::Running(run))
        if run.launch.etcd_version() != spec.etcd_version)
}

/// No other rule could check the change. A binary that changes too has its own refusal.
fn unknown_binary(
    assessment: &Assessment<'_>,
    node: &NodeSpec,
    observed: &NodeObservation,
) -> Option<Refusal> {
    let Fact::Unknown(reason) = &observed.program else { return None };
    let Process::Running(run) = observed.process.known()? else { return None };
    let is_same = run.launch.binary == node.binary.resolve(&assessment.observation.manager);
    (is_same && !run.is_binary_replaced && changes_setting(assessment.spec, observed)).then(|| {
        let text = format!("cannot check its binary against `etcd-version`: {reason}");
        (text, "make sure that the node's user can run the binary, then apply again".to_owned())
    })
}

/// The key does not change a stock binary's version, so the two must agree.
fn mismatch(
    assessment: &Assessment<'_>,
    node: &NodeSpec,
    observed: &NodeObservation,
) -> Option<Refusal> {
    let desired = assessment.spec.etcd_version?.release();
    let program = observed.spec_program(node, &assessment.observation.manager)?;
    let Program { version, is_ours, .. } = program;
    if version.release == desired {
        return None;
    }
    Some(if is_ours {
        let text = format!("`etcd-version` is {desired}, but the node was started as {version}");
        (text, format!("apply `etcd-version = \"{}\"` first, then change it", version.release))
    } else {
        let text = format!("`etcd-version` is {desired}, but the node's binary is {program}");
        let remedy = format!(
            "set `binary` to an etcd {desired}, or remove `etcd-version` to run the binary's version"
        );
        (text, remedy)
    })
}

/// A switch between stock etcd and `etcd-node` keeps the minor version. The exceptions are the
/// upgrade to 3.5, which is the lowest version of `etcd-node`, and its rollback.
fn switch_changes_version(
    assessment: &Assessment<'_>,
    observed: &NodeObservation,
) -> Option<Refusal> {
    let next = observed.next_program().filter(|_| observed.changes_format())?;
    let own = observed.version().map(|version| version.release);
    let runs = own.or_else(|| assessment.observation.last_release())?;
    let (kept, desired) = (runs.max(Release::V3_5), next.release());
    if desired.max(Release::V3_5) == kept {
        return None;
    }
    let (to, first) = if next.is_ours {
        ("`etcd-node`", format!("set `etcd-version = \"{kept}\"` for the switch"))
    } else {
        ("stock etcd", format!("switch to stock etcd {kept} first"))
    };
    let text = format!("cannot switch to {to} and change from {runs} to {desired} in one apply");
    if !next.is_ours && (Release::V3_5..kept).contains(&desired) {
        let remedy = format!(
            "set `binary` back, lower `etcd-version` to \"{desired}\" with one apply per minor version, then set `binary` again; or {first}"
        );
        return Some((text, remedy));
    }
    Some((text, format!("{first}, then change one minor version at a time")))
}

/// Only a running cluster can enable a downgrade. One that was interrupted may be resumed.
fn stopped_downgrade(assessment: &Assessment<'_>) -> Option<Note> {
    let observation = assessment.observation;
    let desired = assessment.spec.etcd_version?.release();
    let last = observation.last_release().filter(|last| *last > desired)?;
    (observation.oldest_release().is_none() && !assessment.history.is_started).then(|| {
        let text = format!("cannot downgrade from {last} to {desired} while no member answers");
        let remedy = format!("start the cluster with `etcd-version = \"{last}\"`, then downgrade");
        note(NoteKind::Refused, None, text, &remedy)
    })
}

#[cfg(test)]
mod tests;
