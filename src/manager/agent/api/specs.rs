//! Answers `Plan` and `Spec`. A reader gets both without the values of environment variables.

mod missing_binaries;

use std::sync::Arc;

use control::{ControlState, Leadership};
use plan::{
    Fact, NoteKind, Observation, Plan,
    view::{MissingBinary, Risk},
};
use spec::{
    Ancestry, ApplyOptions, ClusterSpec, Goal, Loaded,
    redaction::{self, ChangeFilter},
};
use tonic::{Request, Status};
use wire::agentpb::{
    EarlierSpec, PlanRequest, PlanResponse, SpecRequest, SpecResponse, progress::Outcome,
};

use super::readers;
use crate::{
    backups,
    cluster::AgentContext,
    group_membership::catch_up,
    progress::{self, precondition},
    reconcile::requests::{plan_draft, plan_observed},
    requests::{error::SpecRefusal, load_draft, moved_nodes, protection},
    spec_watch,
};

const IGNORES_BACKUPS: &str = "creates an empty cluster instead of restoring an earlier one";

pub(super) async fn plan(
    cluster: &Arc<AgentContext>,
    request: Request<PlanRequest>,
) -> Result<PlanResponse, Status> {
    let is_reader = readers::is_reader(&request);
    let asks_programs = !is_reader;
    let PlanRequest { mut text, source } = request.into_inner();
    let state = cluster.control.state();
    // Errors quote the text, so only a valid copy gets its redacted values back.
    if let Some(applied) = state.spec.as_ref().filter(|_| is_reader)
        && spec::parse_draft(source.as_ref(), &text).is_ok()
    {
        text = redaction::complete(&text, &applied.text);
    }
    let loaded = load(cluster, &source, &text).map_err(|error| match error.end() {
        (Outcome::BadSpec, text) => Status::invalid_argument(text),
        // A draft can name any file, so a reader must not learn what is wrong with one.
        _ if is_reader && matches!(error, SpecRefusal::Certificates(_)) => {
            Status::failed_precondition(
                "a node's certificates cannot be used; an operator's plan shows the cause",
            )
        }
        (_, text) => Status::failed_precondition(text),
    })?;
    check_not_ejected(&state, &loaded.spec)?;
    let mut backup_notes = backups::check(cluster, &loaded.spec, asks_programs).await?;
    let mut earlier = String::new();
    if asks_programs {
        earlier = backups::earlier_backups(cluster, &loaded.spec).await;
    }
    backup_notes += &earlier;
    moved_nodes::check(cluster, &loaded).await.map_err(precondition)?;
    let known = cluster.control.all_understand_soon(loaded.spec.entry_version).await;
    known.map_err(precondition)?;
    let (mut plan, observation, missing) = Box::pin(steps(cluster, &loaded, asks_programs)).await;
    if is_reader {
        excuse_unchecked_programs(&mut plan, &observation);
    }
    let mut review = protection::review(&state, &loaded, &plan, &observation);
    review.missing_binaries = missing;
    // `destroy` has already named that loss.
    if !earlier.is_empty() && state.destroyed.is_none() {
        review.risks.push(Risk::destructive("backup.to", IGNORES_BACKUPS));
    }
    match backups::retention_risks(cluster, &loaded.spec).await {
        Some(risks) if risks.is_empty() => {
            backup_notes += "The new retention deletes no backup now.\n";
        }
        risks => review.risks.extend(risks.into_iter().flatten()),
    }
    let json = if is_reader || review.has_secrets() {
        review.json(&redact_plan(&mut plan, &readers::filter(cluster, &text))?)
    } else {
        review.json(&plan)
    };
    let v2 = backups::notes::v2_warning(&loaded.spec, Some(&observation));
    backup_notes.extend(loaded.spec.backup.as_ref().and(v2).map(|it| format!("warning: {it}\n")));
    let mut text = review.text(&plan);
    // These depend on the patch version, which may be a mere assumption.
    if review.missing_binaries.iter().all(|it| it.assumed_version.split('.').count() == 3) {
        text += &plan::known_faults::plan_notes(&loaded.spec, &observation);
    }
    text.extend(crate::accounts::lost_logins(cluster, &loaded.spec, &plan, &observation));
    let now = cluster.host.settings.clock.wall();
    if let Some(waits) = progress::waits(&plan, &observation, &loaded.spec.running.windows, now) {
        text = format!("{text}{waits}\n");
    }
    text.insert_str(0, &preconditions(cluster));
    Ok(PlanResponse {
        text: text + &backup_notes,
        json,
        steps: u32::try_from(plan.steps.len()).unwrap_or(u32::MAX),
        refused: plan.notes_of(NoteKind::Refused),
        refusal_of_v2_keys: observation.refusal_of_v2_keys(&loaded.spec),
    })
}

/// The lines that precede a plan, because they matter more than its steps.
fn preconditions(cluster: &AgentContext) -> String {
    let state = cluster.control.state();
    let lines = [
        (cluster.control.leadership() == Leadership::Nobody)
            .then(|| catch_up::NO_QUORUM.to_owned()),
        state.paused.as_ref().map(|it| format!("{it}: no step runs until `etcd-manager resume`")),
        state.awaits_restore.then(|| progress::AWAITS_RESTORE.to_owned()),
    ];
    lines.into_iter().flatten().map(|line| line + "\n").collect()
}

/// Like [`load_draft`], but accepts a new binary that this host does not allow yet.
fn load(cluster: &AgentContext, source: &str, text: &str) -> Result<Loaded, SpecRefusal> {
    let refusal = match load_draft(cluster, source, text) {
        Err(refusal @ SpecRefusal::NotAllowed(_)) => refusal,
        loaded => return loaded,
    };
    let draft = spec::parse_draft(source.as_ref(), text).map_err(SpecRefusal::Invalid)?;
    let stand_in = missing_binaries::with_applied_binaries(cluster, &draft).ok_or(refusal)?;
    load_draft(cluster, source, &stand_in.text).map(|_| draft)
}

/// Plans the steps, also for binaries that have yet to be copied.
async fn steps(
    cluster: &AgentContext,
    draft: &Loaded,
    asks_programs: bool,
) -> (Plan, Observation, Vec<MissingBinary>) {
    let goal = Goal::Converge(ApplyOptions::default());
    let (mut plan, mut observation) = plan_draft(cluster, &goal, draft, asks_programs).await;
    let Some(stand_in) = missing_binaries::with_applied_binaries(cluster, draft) else {
        return (plan, observation, Vec::new());
    };
    let (spec, facts) = (&draft.spec, &mut observation);
    let missing =
        missing_binaries::assume_installed(cluster, spec, &stand_in, facts, asks_programs).await;
    if !missing.is_empty() {
        plan = plan_observed(cluster, &goal, draft, &observation, asks_programs).await;
    }
    (plan, observation, missing)
}

/// The planner would take an ejected cluster for one whose records are lost.
fn check_not_ejected(state: &ControlState, spec: &ClusterSpec) -> Result<(), Status> {
    let mut dirs = spec.nodes.iter().map(|node| &node.data_dir);
    if state.is_ejected() && dirs.any(|dir| host::ejected::unit_of(dir).is_some()) {
        return Err(precondition(
            "cannot plan: the cluster was ejected. To remove the agents or manage it again, see docs/handbook/leaving.md",
        ));
    }
    Ok(())
}

/// A reader's plan runs no new binary. An apply does, so the unknown version is no refusal.
fn excuse_unchecked_programs(plan: &mut Plan, observation: &Observation) {
    for note in plan.notes.iter_mut().filter(|note| note.kind == NoteKind::Refused) {
        if let Some(node) = note.node.as_deref().and_then(|name| observation.node(name))
            && let Fact::Unknown(reason) = &node.program
            && host::is_program_unasked(reason)
            && note.text.ends_with(reason.as_str())
        {
            note.kind = NoteKind::Wait;
            note.text = format!("its binary is unchecked: {reason}");
            note.remedy = "an operator's `plan` or `apply` checks it".to_owned();
        }
    }
}

/// Redacts the messages of a plan, and returns its JSON.
fn redact_plan(plan: &mut Plan, filter: &ChangeFilter) -> Result<serde_json::Value, Status> {
    let reasons = plan.steps.iter_mut().map(|step| &mut step.reason);
    let notes = plan.notes.iter_mut().flat_map(|note| [&mut note.text, &mut note.remedy]);
    for text in reasons.chain(notes) {
        *text = filter.message(text);
    }
    readers::redacted(filter, plan)
}

pub(super) async fn applied(
    cluster: &Arc<AgentContext>,
    request: Request<SpecRequest>,
) -> SpecResponse {
    let state = cluster.control.state();
    let Some(spec) = &state.spec else { return SpecResponse::default() };
    let (is_reader, given) = (readers::is_reader(&request), request.into_inner().text);
    let shown = |text: &str| if is_reader { redaction::redact(text) } else { text.to_owned() };
    let earlier = state.earlier_specs.iter();
    let earlier: Vec<_> =
        earlier.map(|it| EarlierSpec { revision: it.revision, text: shown(&it.text) }).collect();
    let text = shown(&spec.text);
    // The evidence that a copy is outdated quotes a line.
    let ancestry = if is_reader {
        spec::ancestry(&shown(&given), &text, earlier.iter().map(|it| (it.revision, &*it.text)))
    } else {
        if given == text {
            spec_watch::await_copy(cluster, &given, spec.revision).await;
        }
        spec_watch::ancestry(cluster, &given)
    };
    let (copy_of, outdated) = match ancestry {
        Ancestry::Newest => (0, String::new()),
        Ancestry::CopyOf(revision) => (revision, String::new()),
        Ancestry::Outdated(why) => (0, why),
    };
    let (revision, source) = (spec.revision, spec.source.clone());
    let has_leader =
        Some(matches!(cluster.control.leadership(), Leadership::Own(_) | Leadership::Other(_)));
    SpecResponse { text, revision, source, copy_of, outdated, earlier, has_leader }
}
