//! Obtains consent for a dangerous change. A terminal is asked about every risk. A script needs `--yes`
//! for those that its command line does not name, and `--revert` for an outdated spec.

use agent::StatusReport;
use host::{MemberState, RaftRole};
use ops::{
    connect::{self, applied_files, old_agent, options::AgentOptions},
    consent::repeated,
    outcome::{Failure, REFUSED},
    planning,
    reporter::Reporter,
};
use plan::{review, view::PlanView};
use spec::{Loaded, redaction::ChangeFilter};
use tokio::time::{Duration, timeout};
use tonic::transport::Channel;
use wire::agentpb::{PlanRequest, PlanResponse, SpecResponse, agent_client::AgentClient};

use crate::ui::Ui;

/// The longest delay that a mere warning may cause.
const WARNING_MAX: Duration = Duration::from_secs(15);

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
    ui.reverting_spec = Some(loaded.digest.clone());
}

/// Records that this command has derived a spec from the applied one, as its arguments say.
pub(crate) fn allow_edit(edited: &Loaded, ui: &mut Ui) {
    // A removal can lead back to the text of an earlier revision.
    allow_revert(edited, ui);
    ui.edited_spec = Some(edited.digest.clone());
}

/// Obtains consent before a spec replaces `applied`. After a question, and always with `protect`,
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
    let mut is_confirmed = false;
    if needs_review(applied, loaded, ui)? {
        match plan_of(agent, loaded).await {
            Ok(plan) => is_confirmed = consent(&plan, applied, loaded, ui)?,
            Err(failure) => {
                let failure = old_agent::explain(agent, &loaded.spec, failure).await;
                if needs_consent(applied, ui) {
                    return Err(failure);
                }
                // Unless the specs alone show a danger, the apply itself reports the cause.
                let consented = consent(&PlanResponse::default(), applied, loaded, ui);
                is_confirmed = consented.inspect_err(|_| ui.error(&failure.text))?;
            }
        }
    }
    Ok((is_protected(applied) || is_confirmed).then_some(applied.revision))
}

/// Obtains consent before a first spec creates an empty cluster where backups of an earlier one are.
pub(crate) async fn before_first_apply(
    agent: &mut AgentClient<Channel>,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<(), Failure> {
    if ui.assumes_yes() || loaded.spec.backup.is_none() {
        return Ok(());
    }
    // The apply itself reports why there is no plan.
    let Ok(plan) = plan_of(agent, loaded).await else { return Ok(()) };
    let risks = Vec::from_iter(PlanView::parse(&plan.json).risks.into_iter().map(|it| it.text));
    if risks.is_empty() {
        return Ok(());
    }
    ui.error(&plan.text);
    require(&format!("Create cluster {}?", loaded.spec.name), ui)
}

/// Refuses or asks as [`before_apply`] does, before a host or a file is changed.
pub(crate) async fn before_setup(
    agent: &mut AgentClient<Channel>,
    applied: &SpecResponse,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<(), Failure> {
    if !needs_review(applied, loaded, ui)? {
        return Ok(());
    }
    match plan_of(agent, loaded).await {
        Ok(plan) => consent(&plan, applied, loaded, ui).map(drop),
        // The agents may be able to plan only after `--ssh`. The question waits for that plan, but
        // the specs alone can show that a script will be refused.
        Err(_) if asks(ui) => Ok(()),
        Err(_) => consent(&PlanResponse::default(), applied, loaded, ui).map(drop),
    }
}

/// Asks the question of [`before_apply`] early, before an edit is written to the spec file.
pub(crate) async fn before_edit(
    edited: &Loaded,
    agent_options: &AgentOptions,
    ui: &mut Ui,
) -> Result<(), Failure> {
    allow_edit(edited, ui);
    if !ui.assumes_yes()
        && let Some(mut agent) = connect::find_agent(&edited.spec, agent_options).await
        && let Some(applied) = connect::applied_spec(&mut agent, "").await?
    {
        before_setup(&mut agent, &applied, edited, ui).await?;
    }
    Ok(())
}

/// Refuses a script whose edit would take risky, unapplied edits of the file along.
pub(crate) fn check_unapplied(
    applied: &SpecResponse,
    own: &Loaded,
    ui: &Ui,
) -> Result<(), Failure> {
    let mut own = own.clone();
    // The first recipients come from `backup setup --no-apply`, which the same command completes.
    if parsed(applied).is_some_and(|it| it.backup.is_none_or(|it| it.recipients.is_empty()))
        && let Some(backup) = &mut own.spec.backup
    {
        (backup.recipients, backup.include_ca) = (Vec::new(), false);
    }
    let risks = unconfirmed(applied, &own, PlanView::default());
    if risks.is_empty() || ui.assumes_yes() || ui.can_ask() {
        return Ok(());
    }
    let (file, risks) = (own.spec.source.display(), risks.join("\n  - "));
    let text = format!(
        "{file} has unapplied edits, which this command would apply too. That:\n  - {risks}\n\
         Nothing was changed. Review them with `etcd-manager plan {file}`. Then apply them, or discard \
         them with `etcd-manager spec --write {file}`, and try again"
    );
    Err(Failure::new(REFUSED, text))
}

/// Refuses to approve the plan of a spec that `apply` would refuse as outdated.
pub(crate) fn check_outdated(
    applied: &SpecResponse,
    loaded: &Loaded,
    plan: &PlanView,
    ui: &Ui,
) -> Result<(), Failure> {
    check_recipients(applied, loaded, ui)?;
    let base = older_base(applied, loaded, plan.rolled_back_to, ui);
    base.map_or(Ok(()), |base| Err(outdated(&format!("this {}", undoing(base, applied)), &[])))
}

/// Whether even an effect that the command line names must be confirmed, or else refused.
pub(crate) fn needs_consent(applied: &SpecResponse, ui: &Ui) -> bool {
    !ui.assumes_yes() && (ui.can_ask() || is_protected(applied))
}

/// Whether the plan can lead to a question or a refusal.
fn needs_review(applied: &SpecResponse, loaded: &Loaded, ui: &Ui) -> Result<bool, Failure> {
    check_recipients(applied, loaded, ui)?;
    let is_named = ui.edited_spec.as_ref() == Some(&loaded.digest);
    Ok(needs_consent(applied, ui)
        || !(ui.assumes_yes() || is_named)
        || older_base(applied, loaded, None, ui).is_some())
}

fn check_recipients(applied: &SpecResponse, loaded: &Loaded, ui: &Ui) -> Result<(), Failure> {
    if revives_key(applied, &loaded.spec) && ui.reverting_spec.as_ref() != Some(&loaded.digest) {
        let cause = "this spec is outdated: it would encrypt backups to a key that has since been removed from `recipients`";
        return Err(outdated(cause, &[]));
    }
    Ok(())
}

async fn plan_of(
    agent: &mut AgentClient<Channel>,
    loaded: &Loaded,
) -> Result<PlanResponse, Failure> {
    let request = PlanRequest { source: planning::source(loaded), text: loaded.text.clone() };
    Ok(Box::pin(agent.plan(request)).await?.into_inner())
}

fn unconfirmed(applied: &SpecResponse, loaded: &Loaded, plan: PlanView) -> Vec<String> {
    parsed(applied).map_or_default(|current| review::unconfirmed(&current, &loaded.spec, plan))
}

/// Returns whether there was a question. A refused plan gets one too, because a paused cluster
/// records the spec regardless.
fn consent(
    plan: &PlanResponse,
    applied: &SpecResponse,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<bool, Failure> {
    let has_plan = !plan.json.is_empty();
    let view = if has_plan {
        PlanView::parse(&plan.json)
    } else {
        planning::review_of_specs(applied, loaded)
    };
    let stale = older_base(applied, loaded, view.rolled_back_to, ui).map(|it| undoing(it, applied));
    let risks = if needs_consent(applied, ui) {
        view.risks.into_iter().map(|risk| risk.text).collect()
    } else if ui.assumes_yes() {
        Vec::new()
    } else {
        unconfirmed(applied, loaded, view)
    };
    let dangers = Vec::from_iter(stale.iter().chain(&risks).cloned());
    if dangers.is_empty() {
        return Ok(false);
    }
    if has_plan {
        ui.error(&plan.text);
    }
    let summary = listed(&loaded.spec.name, &dangers);
    if stale.is_some() && !asks(ui) {
        return Err(outdated(&summary, if risks.is_empty() { &[] } else { &["--yes"] }));
    }
    if has_plan {
        // The plan ends with the risks.
        stale.iter().for_each(|danger| ui.error(&format!("This {danger}.")));
        require(&format!("Continue in cluster {}?", loaded.spec.name), ui)?;
    } else {
        ask(&loaded.spec.name, &dangers, ui)?;
    }
    ui.confirmed_spec = Some((loaded.digest.clone(), applied.revision));
    Ok(true)
}

/// The earlier revision on which a spec is based, unless that is intended.
fn older_base(
    applied: &SpecResponse,
    loaded: &Loaded,
    rolled_back_to: Option<u64>,
    ui: &Ui,
) -> Option<u64> {
    if ui.reverting_spec.as_ref() == Some(&loaded.digest) {
        return None;
    }
    let earlier = applied.earlier.iter().map(|it| (it.revision, it.text.as_str()));
    let base = review::older_base(&loaded.text, &applied.text, earlier, rolled_back_to)?;
    // A CI job that is run again checks out an old commit over the file that was applied last.
    // That looks like an edit that was undone, which is believed unless it changes who has access.
    let changed = spec::settings::differing(&applied.text, &loaded.text);
    let is_access = |key: &String| ["user.", "role.", "auth."].iter().any(|it| key.starts_with(it));
    let is_checkout = (is_protected(applied) || changed.iter().any(is_access))
        && applied.earlier.iter().any(|it| it.text == loaded.text);
    (is_checkout || !applied_files::was_applied_last(loaded, applied)).then_some(base)
}

fn undoing(base: u64, applied: &SpecResponse) -> String {
    format!(
        "applies a spec that is based on revision {base}, undoing changes of the current \
         revision {} (compare it with `etcd-manager spec`)",
        applied.revision
    )
}

fn outdated(cause: &str, options: &[&str]) -> Failure {
    let command = repeated(&[&["--revert"], options].concat());
    let text = format!(
        "{cause}\nNothing was changed. Update your file, for example with `git pull`. To undo those changes on purpose, run:\n  {command}"
    );
    Failure::new(REFUSED, text)
}

pub(crate) fn refusal(cause: &str) -> Failure {
    let command = repeated(&["--yes"]);
    Failure::new(REFUSED, format!("{cause}\nNothing was changed. To confirm it, run:\n  {command}"))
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

fn listed(cluster: &str, dangers: &[String]) -> String {
    format!("\nIn cluster {cluster}, this:\n  - {}", dangers.join("\n  - "))
}

fn ask(cluster: &str, dangers: &[String], ui: &mut Ui) -> Result<(), Failure> {
    ui.error(&listed(cluster, dangers));
    require("Continue?", ui)
}

/// Fails unless the operator agrees on a terminal. Do not call it with `--yes`.
pub(crate) fn require(question: &str, ui: &mut Ui) -> Result<(), Failure> {
    if !ui.can_ask() {
        return Err(refusal("this change needs a confirmation, and there is no terminal"));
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
        let text = include_str!("../../../../tests/compat/testdata/23db566/said/status.json");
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
