//! Shows the plan of a dangerous change on a terminal, and asks before it is sent. Without a
//! terminal, and with `--yes`, it only warns of an outdated spec or an outage.

mod dangers;

use agent::StatusReport;
use ops::{
    connect::{self, old_agent, options::AgentOptions},
    outcome::{Failure, REFUSED},
    reporter::Reporter,
};
use spec::Loaded;
use tokio::time::{Duration, timeout};
use tonic::transport::Channel;
use wire::agentpb::{PlanRequest, agent_client::AgentClient};

pub(crate) use self::dangers::dangers;
use crate::ui::Ui;

/// The longest delay that a mere warning may cause.
const WARNING_MAX: Duration = Duration::from_secs(5);

/// Whether dangerous changes need an answer.
pub(crate) fn asks(ui: &Ui) -> bool {
    ui.can_ask() && !ui.assumes_yes()
}

/// Asks before a spec removes a member, undoes a later revision, or turns off backups or TLS. After
/// a question, returns the revision that the operator compared it with, for compare-and-set.
pub(crate) async fn before_apply(
    agent: &mut AgentClient<Channel>,
    loaded: &Loaded,
    ui: &mut Ui,
) -> Result<Option<u64>, Failure> {
    if !asks(ui) {
        warn_if_outdated(agent, loaded, ui).await;
        return Ok(None);
    }
    if let Some((digest, revision)) = &ui.confirmed_spec
        && *digest == loaded.digest
    {
        return Ok(Some(*revision));
    }
    let Some(mut applied) = connect::applied_spec(agent, &loaded.text).await? else {
        return Ok(None);
    };
    // A removal can lead back to the text of an earlier revision.
    if ui.edited_spec.as_ref() == Some(&loaded.digest) {
        (applied.earlier, applied.copy_of) = (Vec::new(), 0);
    }
    let source = loaded.spec.source.to_string_lossy().into_owned();
    let planned = agent.plan(PlanRequest { source, text: loaded.text.clone() }).await;
    let plan = match planned {
        Ok(plan) => plan.into_inner(),
        Err(status) => return Err(old_agent::explain(agent, &loaded.spec, status.into()).await),
    };
    // A refused plan gets its question too, because a paused cluster records the spec regardless.
    let dangers = dangers(&applied, loaded, &plan.json);
    if dangers.is_empty() {
        return Ok(None);
    }
    ui.error(&plan.text);
    ask(&loaded.spec.name, &dangers, ui)?;
    ui.confirmed_spec = Some((loaded.digest.clone(), applied.revision));
    Ok(Some(applied.revision))
}

/// Warns if a spec would undo a later revision, such as a colleague's change.
pub(crate) async fn warn_if_outdated(
    agent: &mut AgentClient<Channel>,
    loaded: &Loaded,
    ui: &mut Ui,
) {
    if ui.edited_spec.as_ref() != Some(&loaded.digest)
        && let Ok(Ok(Some(applied))) = timeout(WARNING_MAX, connect::applied_spec(agent, "")).await
        && let Some(danger) = dangers::outdated(&applied, &loaded.text)
    {
        ui.error(&format!("warning: this {danger}"));
    }
}

/// Asks the question of [`before_apply`] early, before an edit is written to the spec file.
pub(crate) async fn before_edit(
    edited: &Loaded,
    agent_options: &AgentOptions,
    ui: &mut Ui,
) -> Result<(), Failure> {
    ui.edited_spec = Some(edited.digest.clone());
    if asks(ui)
        && let Some(mut agent) = connect::find_agent(&edited.spec, agent_options).await
    {
        before_apply(&mut agent, edited, ui).await?;
    }
    Ok(())
}

/// Asks before the whole cluster or its quorum is stopped. No `nodes` means all.
pub(crate) async fn before_stop(
    agent: &mut AgentClient<Channel>,
    nodes: &[String],
    ui: &mut Ui,
) -> Result<(), Failure> {
    if !asks(ui) {
        if !nodes.is_empty()
            && let Ok(Ok(report)) = timeout(WARNING_MAX, connect::status(agent)).await
            && let Some(danger) = outage(&report, nodes)
        {
            ui.error(&format!("warning: this {danger}. For maintenance, use `etcd-manager drain`, which checks the quorum first"));
        }
        return Ok(());
    }
    let report = connect::status(agent).await?;
    let Some(danger) = outage(&report, nodes) else { return Ok(()) };
    let mut stopping: Vec<_> = report.members.iter().filter(|it| is_in(nodes, &it.name)).collect();
    stopping.sort_by_key(|member| member.role.as_deref() == Some("leader"));
    for (at, member) in stopping.iter().enumerate() {
        let state = member.role.as_ref().unwrap_or(&member.state);
        ui.error(&format!("{:>3}. - stop {} ({state})", at + 1, member.name));
    }
    ask(&report.cluster, &[danger.to_owned()], ui)
}

fn is_in(nodes: &[String], name: &String) -> bool {
    nodes.is_empty() || nodes.contains(name)
}

/// Describes the outage that stopping `nodes` causes, if any.
fn outage(report: &StatusReport, nodes: &[String]) -> Option<&'static str> {
    let running = || report.members.iter().filter(|member| member.state != "stopped");
    if running().count() > 0 && running().all(|member| is_in(nodes, &member.name)) {
        return Some("stops every node; clients get no service until `etcd-manager start`");
    }
    let members = report.members.iter();
    let voters = members.filter(|it| !it.non_voting && it.role.as_deref() != Some("learner"));
    let (stopping, staying): (Vec<_>, Vec<_>) = voters.partition(|it| is_in(nodes, &it.name));
    let quorum = usize::try_from(report.quorum.voters / 2 + 1).unwrap_or(usize::MAX);
    let healthy = staying.iter().filter(|it| it.health == "healthy").count();
    // The present quorum may include a node whose agent is down, and whose health is thus unknown.
    let has_quorum = report.quorum.tolerance >= 0;
    (has_quorum && healthy < quorum && stopping.iter().any(|it| it.health == "healthy"))
        .then_some("leaves no quorum; clients get no service until `etcd-manager start`")
}

/// Lists the dangers of a change for the operator.
pub(crate) fn warning(cluster: &str, dangers: &[String]) -> String {
    format!("\nIn cluster {cluster}, this:\n  - {}", dangers.join("\n  - "))
}

fn ask(cluster: &str, dangers: &[String], ui: &mut Ui) -> Result<(), Failure> {
    ui.error(&warning(cluster, dangers));
    if ui.confirm("Continue?")? {
        return Ok(());
    }
    Err(Failure::new(REFUSED, "not confirmed; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_nodes_do_not_hide_the_loss_of_quorum() {
        let text = include_str!("../../../tests/compat/testdata/23db566/said/status.json");
        let mut report: StatusReport = serde_json::from_str(text).unwrap();
        report.members.push(host::unknown_member("absent"));
        let first = [report.members[0].name.clone()];
        assert_eq!(outage(&report, &first), None);
        report.members[1].health = "unhealthy".to_owned();
        assert!(outage(&report, &first).is_some());
        report.members[2].health = "unknown".to_owned();
        assert!(outage(&report, &first).is_some());
        assert_eq!(outage(&report, &[report.members[1].name.clone()]), None);
        report.quorum.tolerance = -1;
        assert_eq!(outage(&report, &first), None);
    }
}
