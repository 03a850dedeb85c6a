//! Shows the plan of a dangerous change on a terminal, and asks before it is sent. Without a
//! terminal it only warns, unless the applied spec has `protect`.

use agent::StatusReport;
use host::{MemberState, RaftRole};
use ops::{
    connect::{self, old_agent, options::AgentOptions},
    outcome::{Failure, REFUSED},
    planning,
    reporter::Reporter,
};
use plan::view::{Mark, PlanView};
use spec::{Loaded, redaction::ChangeFilter};
use tokio::time::{Duration, timeout};
use tonic::transport::Channel;
use wire::agentpb::{PlanRequest, PlanResponse, SpecResponse, agent_client::AgentClient};

use crate::ui::Ui;

/// The longest delay that a mere warning may cause.
const WARNING_MAX: Duration = Duration::from_secs(15);
/// The longest wait for a plan that could avert a refusal.
const PLAN_MAX: Duration = Duration::from_secs(45);

/// Whether dangerous changes need an answer.
pub(crate) fn asks(ui: &Ui) -> bool {
    ui.can_ask() && !ui.assumes_yes()
}

fn parsed(applied: &SpecResponse) -> Option<spec::ClusterSpec> {
    spec::parse(applied.source.as_ref(), &applied.text).ok().map(|it| it.spec)
}

fn is_protected(applied: &SpecResponse) -> bool {
    parsed(applied).is_some_and(|spec| spec.running.protect)
}

/// Whether `next` would encrypt backups to a key that an earlier revision had, and the applied one has
/// dropped. The holder of that key may have left.
fn revives_key(applied: &SpecResponse, next: &spec::ClusterSpec) -> bool {
    let is_dropped = |key: &String| {
        !applied.text.contains(key) && applied.earlier.iter().any(|it| it.text.contains(key))
    };
    next.backup.iter().flat_map(|it| &it.recipients).any(is_dropped)
}

/// Records that a spec may resemble an earlier revision on purpose.
pub(crate) fn allow_revert(loaded: &Loaded, ui: &mut Ui) {
    ui.edited_spec = Some(loaded.digest.clone());
}

/// Asks before a spec with risks replaces `applied`. After a question, and always with `protect`,
/// returns the revision that the spec was compared with, for compare-and-set.
pub(crate) async fn before_apply(
    agent: &mut AgentClient<Channel>,
    applied: &SpecResponse,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<Option<u64>, Failure> {
    let earlier = applied.earlier.iter().map(|it| it.text.as_str());
    ui.secrets = ChangeFilter::new(earlier.chain([applied.text.as_str(), loaded.text.as_str()]));
    if let Some((digest, revision)) = &ui.confirmed_spec
        && *digest == loaded.digest
    {
        return Ok(Some(*revision));
    }
    let is_protected = is_protected(applied);
    if is_protected || !asks(ui) || revives_key(applied, &loaded.spec) {
        check_outdated(agent, applied, loaded, ui).await?;
    }
    let mut is_confirmed = false;
    if needs_consent(applied, ui) {
        let plan = match plan_of(agent, loaded).await {
            Ok(plan) => plan,
            Err(failure) => return Err(old_agent::explain(agent, &loaded.spec, failure).await),
        };
        is_confirmed = consent(plan, applied, loaded, ui)?;
    }
    if !is_confirmed
        && may_be_irreversible(applied, &loaded.spec)
        && let Ok(Ok(plan)) = timeout(WARNING_MAX, plan_of(agent, loaded)).await
    {
        let risks = PlanView::parse(&plan.json).risks;
        for risk in risks.iter().filter(|risk| risk.mark == Mark::Irreversible) {
            ui.warning(&format!("this {}", risk.text));
        }
    }
    Ok((is_protected || is_confirmed).then_some(applied.revision))
}

/// Refuses or asks as [`before_apply`] does, before a host or a file is changed.
pub(crate) async fn before_setup(
    agent: &mut AgentClient<Channel>,
    applied: &SpecResponse,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<(), Failure> {
    if is_protected(applied) || revives_key(applied, &loaded.spec) {
        check_outdated(agent, applied, loaded, ui).await?;
    }
    if !needs_consent(applied, ui) {
        return Ok(());
    }
    match plan_of(agent, loaded).await {
        Ok(plan) => consent(plan, applied, loaded, ui).map(drop),
        // The agents may be able to plan only after `--ssh`. The question waits for that plan, but
        // the specs alone can show that a script will be refused.
        Err(_) if ui.can_ask() => Ok(()),
        Err(_) => consent(PlanResponse::default(), applied, loaded, ui).map(drop),
    }
}

/// Whether a dangerous change must be confirmed, or else refused.
pub(crate) fn needs_consent(applied: &SpecResponse, ui: &Ui) -> bool {
    !ui.assumes_yes() && (ui.can_ask() || is_protected(applied))
}

/// Whether a plan is worth its time if there is no question to ask.
fn may_be_irreversible(applied: &SpecResponse, next: &spec::ClusterSpec) -> bool {
    parsed(applied).is_some_and(|current| {
        next.entry_version > current.entry_version
            || current.backup.iter().zip(&next.backup).any(|(old, new)| !old.has_retention_of(new))
            || next.nodes.iter().any(|new| current.nodes.iter().all(|it| it.binary != new.binary))
    })
}

async fn plan_of(
    agent: &mut AgentClient<Channel>,
    loaded: &Loaded,
) -> Result<PlanResponse, Failure> {
    let request = PlanRequest { source: planning::source(loaded), text: loaded.text.clone() };
    Ok(Box::pin(agent.plan(request)).await?.into_inner())
}

/// Returns whether there was a question. A refused plan gets one too, because a paused cluster
/// records the spec regardless.
fn consent(
    plan: PlanResponse,
    applied: &SpecResponse,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<bool, Failure> {
    let has_plan = !plan.json.is_empty();
    let plan = planning::with_review(plan, applied, loaded);
    let view = PlanView::parse(&plan.json);
    let risks = view.risks.into_iter().filter(|risk| risk.asks);
    let stale = outdated(applied, loaded, view.rolled_back_to, ui);
    let mut dangers = Vec::from_iter(stale.clone());
    dangers.extend(risks.map(|risk| risk.text));
    if dangers.is_empty() {
        return Ok(false);
    }
    if has_plan {
        // The plan ends with the risks.
        ui.error(&plan.text);
        stale.iter().for_each(|danger| ui.error(&format!("This {danger}.")));
        require(&format!("Continue in cluster {}?", loaded.spec.name), ui)?;
    } else {
        ask(&loaded.spec.name, &dangers, ui)?;
    }
    ui.confirmed_spec = Some((loaded.digest.clone(), applied.revision));
    Ok(true)
}

/// The phrase for a spec that is based on an earlier revision, unless that is intended.
fn outdated(
    applied: &SpecResponse,
    loaded: &Loaded,
    rolled_back_to: Option<u64>,
    ui: &Ui,
) -> Option<String> {
    if ui.edited_spec.as_ref() == Some(&loaded.digest) {
        return None;
    }
    let earlier = applied.earlier.iter().map(|it| (it.revision, it.text.as_str()));
    // An older agent does not send its earlier revisions.
    let copy_of = Some(applied.copy_of).filter(|it| *it > 0 && applied.earlier.is_empty());
    let older = plan::review::older_base(&loaded.text, &applied.text, earlier, rolled_back_to)
        .or(copy_of)?;
    Some(format!(
        "applies a spec that is based on revision {older}, undoing changes of the current \
         revision {} (compare it with `etcd-manager spec`)",
        applied.revision
    ))
}

/// Warns of a spec that would undo a later revision, or refuses it with `protect` or a dropped key.
pub(crate) async fn check_outdated(
    agent: &mut AgentClient<Channel>,
    applied: &SpecResponse,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<(), Failure> {
    if revives_key(applied, &loaded.spec) && ui.edited_spec.as_ref() != Some(&loaded.digest) {
        let text = "this spec is outdated: it would encrypt backups to a key that has since been removed from `recipients`\n\
            Update your file, for example with `git pull`. To use that key again on purpose, pass `--revert` to `plan` and `apply`";
        return Err(Failure::new(REFUSED, text));
    }
    if outdated(applied, loaded, None, ui).is_none() {
        return Ok(());
    }
    let limit = if is_protected(applied) { PLAN_MAX } else { WARNING_MAX };
    let plan = timeout(limit, plan_of(agent, loaded)).await.ok().and_then(Result::ok);
    let rolled_back_to = plan.and_then(|it| PlanView::parse(&it.json).rolled_back_to);
    let Some(danger) = outdated(applied, loaded, rolled_back_to, ui) else { return Ok(()) };
    if is_protected(applied) {
        let text = format!(
            "the cluster has `protect = true`, and this {danger}\n\
             Merge those changes into your file. To undo them on purpose, pass `--revert` to `plan` and `apply`"
        );
        return Err(Failure::new(REFUSED, text));
    }
    ui.warning(&format!(
        "this {danger}\nIf that is unintended, update your file, for example with `git pull`. To refuse outdated specs, set `protect = true` under [apply]"
    ));
    Ok(())
}

/// Asks the question of [`before_apply`] early, before an edit is written to the spec file.
pub(crate) async fn before_edit(
    edited: &Loaded,
    agent_options: &AgentOptions,
    ui: &mut Ui,
) -> Result<(), Failure> {
    // A removal can lead back to the text of an earlier revision.
    allow_revert(edited, ui);
    if !ui.assumes_yes()
        && let Some(mut agent) = connect::find_agent(&edited.spec, agent_options).await
        && let Some(applied) = connect::applied_spec(&mut agent, "").await?
    {
        before_setup(&mut agent, &applied, edited, ui).await?;
    }
    Ok(())
}

/// Asks before the whole cluster or its quorum is stopped. No `nodes` means all.
pub(crate) async fn before_stop(
    agent: &mut AgentClient<Channel>,
    nodes: &[String],
    ui: &mut Ui,
) -> Result<(), Failure> {
    let applied = connect::applied_spec(agent, "").await?.unwrap_or_default();
    if !needs_consent(&applied, ui) {
        if !nodes.is_empty()
            && let Ok(Ok(report)) = timeout(WARNING_MAX, connect::status(agent)).await
            && let Some(danger) = outage(&report, nodes)
        {
            ui.warning(&format!("this {danger}. For maintenance, use `etcd-manager drain`, which checks the quorum first"));
        }
        return Ok(());
    }
    let report = connect::status(agent).await?;
    let Some(danger) = outage(&report, nodes) else { return Ok(()) };
    let mut stopping: Vec<_> = report.members.iter().filter(|it| is_in(nodes, &it.name)).collect();
    stopping.sort_by_key(|member| member.is_leader());
    for (at, member) in stopping.iter().enumerate() {
        let state = member.role.as_ref().map_or_else(|| member.state.as_str(), RaftRole::as_str);
        ui.error(&format!("{:>3}. - stop {} ({state})", at + 1, member.name));
    }
    ask(&report.cluster, &[danger.to_owned()], ui)
}

fn is_in(nodes: &[String], name: &String) -> bool {
    nodes.is_empty() || nodes.contains(name)
}

/// Describes the outage that stopping `nodes` causes, if any.
fn outage(report: &StatusReport, nodes: &[String]) -> Option<&'static str> {
    let running = || report.members.iter().filter(|member| member.state != MemberState::Stopped);
    if running().count() > 0 && running().all(|member| is_in(nodes, &member.name)) {
        return Some("stops every node; clients get no service until `etcd-manager start`");
    }
    let members = report.members.iter();
    let voters = members.filter(|it| !it.non_voting && !it.is_learner());
    let (stopping, staying): (Vec<_>, Vec<_>) = voters.partition(|it| is_in(nodes, &it.name));
    let quorum = usize::try_from(report.quorum.voters / 2 + 1).unwrap_or(usize::MAX);
    let healthy = staying.iter().filter(|it| it.is_healthy()).count();
    // The present quorum may include a node whose agent is down, and whose health is thus unknown.
    let has_quorum = report.quorum.tolerance >= 0;
    (has_quorum && healthy < quorum && stopping.iter().any(|it| it.is_healthy()))
        .then_some("leaves no quorum; clients get no service until `etcd-manager start`")
}

fn ask(cluster: &str, dangers: &[String], ui: &mut Ui) -> Result<(), Failure> {
    ui.error(&format!("\nIn cluster {cluster}, this:\n  - {}", dangers.join("\n  - ")));
    require("Continue?", ui)
}

/// Fails unless the operator agrees. Call it only if [`needs_consent`].
pub(crate) fn require(question: &str, ui: &mut Ui) -> Result<(), Failure> {
    if !ui.can_ask() {
        let text = "the cluster has `protect = true`, so this change needs a confirmation\n\
            Run the command on a terminal, or pass `--yes`";
        return Err(Failure::new(REFUSED, text));
    }
    if ui.confirm(question)? {
        return Ok(());
    }
    Err(Failure::new(REFUSED, "not confirmed; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use host::MemberHealth;

    use super::*;

    #[test]
    fn unreachable_nodes_do_not_hide_the_loss_of_quorum() {
        let text = include_str!("../../../tests/compat/testdata/23db566/said/status.json");
        let mut report: StatusReport = serde_json::from_str(text).unwrap();
        report.members.push(host::unknown_member("absent"));
        let first = [report.members[0].name.clone()];
        assert_eq!(outage(&report, &first), None);
        report.members[1].health = MemberHealth::Unhealthy;
        assert!(outage(&report, &first).is_some());
        report.members[2].health = MemberHealth::Unknown;
        assert!(outage(&report, &first).is_some());
        assert_eq!(outage(&report, &[report.members[1].name.clone()]), None);
        report.quorum.tolerance = -1;
        assert_eq!(outage(&report, &first), None);
    }
}
