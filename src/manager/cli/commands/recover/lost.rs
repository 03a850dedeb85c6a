//! `recover --lost`: recovers the control group if necessary and then the cluster, after one confirmation.
//!
//! The command keeps no state. A second run finds the steps that are done, and follows a recovery that is in progress.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{Conclusion, GroupVerdict, VoterClass};
use host::problem::{AdvisedCommand, Remedy};
use ops::{
    connect::{self, options::AgentOptions},
    control_group::Group,
    outcome::{Failure, HELD, OK, Outcome, REFUSED},
    reporter::{Output, Reporter},
    restore,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use wire::agentpb::{EvidenceResponse, agent_client::AgentClient};

use super::{
    Job, check_possible, consent,
    document::Plan,
    names::{Lost, MAY_SERVE, ONLY_AGENTS},
    snapshot_file,
    verdict::Situation,
};
use crate::{
    options::offline_key,
    ui::{Session, Ui},
};

/// How long the agents may take to elect a leader and take over their nodes in a new control group.
const SETTLE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const FROM_BACKUP: &str = "To use a backup, run `etcd-manager backup export FILE` on a remaining host, and repeat this command there with `--from-snapshot FILE`";

/// An agent's plan for the cluster.
struct Found {
    agent: AgentClient<Channel>,
    evidence: EvidenceResponse,
    plan: Plan,
}

struct Run<'a> {
    job: &'a Job<'a>,
    lost: &'a Lost,
    /// `None` if no host is lost and the agents have a quorum.
    group: Option<Group<'a>>,
}

pub(super) async fn recover(
    job: Job<'_>,
    names: &[String],
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let spec = job.spec;
    let has_node = |host: &String| spec.nodes.iter().any(|node| node.host == *host);
    let (mut of_voters, mut of_agents) = (Vec::new(), Vec::new());
    let is_zone = |name: &String| spec.nodes.iter().any(|node| node.zone.as_ref() == Some(name));
    // A host that has left the spec may still have a voter or an agent.
    if names.iter().any(|name| spec.node(name).is_none() && !has_node(name) && !is_zone(name)) {
        let mut agent = job.agent(session).await?;
        let voters = Plan::parse(&job.evidence(&mut agent).await?.json)?.voters;
        of_voters.extend(voters.into_iter().map(|voter| voter.host));
        of_agents.extend(connect::status(&mut agent).await?.hosts.into_iter().map(|it| it.host));
    }
    let others = [of_voters.as_slice(), &of_agents].concat();
    let lost = Lost::find(spec, names, &others, Box::pin(lacks_only_agents(&job))).await?;
    let mut hosts = lost.hosts.clone();
    hosts.retain(|host| has_node(host) || of_voters.contains(host));
    Box::pin(recover_without(&Job { hosts: &hosts, ..job }, &lost, session)).await
}

/// Whether an agent without a quorum observes that the members have one.
async fn lacks_only_agents(job: &Job<'_>) -> bool {
    let agent = connect::find_agent(job.spec, &job.arguments.agent_options).await;
    let Some(mut agent) = agent else { return false };
    job.evidence(&mut agent).await.is_ok_and(|it| it.serves && !it.has_majority)
}

/// The hosts of `job` are those of `lost` that have a node or a voter.
async fn recover_without(
    job: &Job<'_>,
    lost: &Lost,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let mut run = Run { job, lost, group: None };
    let found = Box::pin(run.inspect(session)).await?;
    if job.needs_backup(&found.evidence, &found.plan) && job.arguments.output == Output::Text {
        return Box::pin(job.restore_backup(session)).await;
    }
    let checked = Box::pin(run.check(&found)).await?;
    let (acts, arguments) = (run.acts(&found) && checked.is_ok(), job.arguments);
    if arguments.output == Output::Text {
        session.print(&run.situation(&found).text(acts));
        session.reporter.line(&run.evidence_text(&found, session.is_verbose()));
    }
    let proceeds = acts && !arguments.dry_run;
    let agreed =
        checked.and_then(|()| if proceeds { run.confirm(&found, session) } else { Ok(()) });
    if arguments.output == Output::Json && (!proceeds || agreed.is_err()) {
        session.line(&run.document(&found).to_string());
    }
    agreed?;
    let commands = run.next_commands(&found.plan);
    let outcome = if proceeds { Box::pin(run.act(found, session)).await? } else { Outcome::Done };
    if outcome.code() == OK && (proceeds || !acts) && !commands.is_empty() {
        let text =
            format!("\nTo restore the full size of the cluster, run:\n  {}", commands.join("\n  "));
        match arguments.output {
            Output::Text => session.line(&text),
            Output::Json => session.error(&text),
        }
    }
    Ok(outcome)
}

impl<'a> Run<'a> {
    /// Collects the state of the control group and the plan for the cluster. Changes nothing.
    async fn inspect(&mut self, session: &Session) -> Result<Found, Failure> {
        let (job, hosts) = (self.job, self.lost.hosts.as_slice());
        if hosts.is_empty() {
            let found = self.find(session).await?;
            if found.evidence.has_majority {
                return Ok(found);
            }
        }
        let group = Group::inspect(job.spec, hosts, &job.arguments.agent_options).await?;
        if GroupVerdict::Majority.is(&group.found.verdict)
            && group.awaits_agents()
            && !job.arguments.dry_run
        {
            // An interrupted run may have left agents that are still joining. The plan reports those that do not.
            drop(group.await_agents(group.found.group, SETTLE_MAX).await);
        }
        self.group = Some(group);
        self.find(session).await
    }

    async fn find(&self, session: &Session) -> Result<Found, Failure> {
        let mut agent = match &self.group {
            Some(group) if self.job.arguments.from_snapshot.is_none() => group.agent().await?,
            _ => self.job.agent(session).await?,
        };
        let evidence = self.job.evidence(&mut agent).await?;
        Ok(Found { plan: Plan::parse(&evidence.json)?, agent, evidence })
    }

    /// The control group, if it has to be re-formed.
    fn broken_group(&self) -> Option<&Group<'a>> {
        self.group.as_ref().filter(|group| GroupVerdict::Successor.is(&group.found.verdict))
    }

    fn situation<'b>(&'b self, found: &'b Found) -> Situation<'b> {
        Situation {
            cluster: &self.job.spec.name,
            plan: &found.plan,
            hosts: &self.lost.hosts,
            successor: self.broken_group().map(|group| group.found.successor_host.as_str()),
            in_progress: Some(found.evidence.in_progress).filter(|id| *id != 0),
        }
    }

    fn acts(&self, found: &Found) -> bool {
        self.broken_group().is_some() || found.plan.recovers() || found.evidence.in_progress != 0
    }

    /// Fails if a name contradicts the evidence, in which case no verdict is true. Otherwise returns whether anything blocks the plan.
    async fn check(&self, found: &Found) -> Result<Result<(), Failure>, Failure> {
        let Found { evidence, plan, agent } = found;
        let refused = |text: &str| Failure::new(REFUSED, format!("nothing was changed: {text}"));
        if evidence.in_progress != 0 && evidence.has_majority && self.broken_group().is_none() {
            return Ok(Ok(()));
        }
        let of_group = self.group.iter().map(|group| &group.found.refused);
        if let Some(reason) = of_group.chain([&evidence.refused]).find(|it| !it.is_empty()) {
            return Err(refused(reason)); // R1
        }
        if let Some(reason) = self.lost.nodes.iter().find_map(|it| not_lost(it, self.lost, plan)) {
            if plan.serves() && !evidence.has_majority && self.lost.hosts.is_empty() {
                return Err(refused(&format!("a host that responds is not lost\n{ONLY_AGENTS}")));
            }
            // The names of a run that has finished in the background now belong to rebuilt nodes.
            let last = restore::last_recovery(&mut agent.clone()).await?;
            if !plan.serves() || last.is_none_or(|it| it.attempt.epoch.get() != plan.replaces) {
                return Err(refused(&reason));
            }
        }
        if evidence.in_progress == 0 {
            snapshot_file(self.job.arguments)?;
        }
        if let Some(group) = self.group.as_ref().filter(|_| self.broken_group().is_none()) {
            if GroupVerdict::Join.is(&group.found.verdict) {
                let text = "the control group is split. Run `etcd-manager control recover`";
                return Err(refused(text));
            }
            if !GroupVerdict::Majority.is(&group.found.verdict) {
                let reasons = group.obstacles().join("\n  ");
                let members = if plan.serves() { "the members have a quorum, but " } else { "" };
                let text =
                    format!("{members}the control group cannot be recovered yet:\n  {reasons}");
                return Err(refused(&text));
            }
        }
        // An agent that has lost its state reports on its node only once it is in a group again.
        let may_clear = self.broken_group().is_some_and(Group::has_replaced_agents);
        if Conclusion::Wait.is(&plan.verdict) && evidence.in_progress == 0 && !may_clear {
            let has_log = plan
                .voters
                .iter()
                .any(|it| !VoterClass::Lost.is(&it.class) && !VoterClass::Fenced.is(&it.class));
            let text = match self.job.spec.backup {
                Some(_) if !has_log => format!("no member has usable data. {FROM_BACKUP}"),
                _ if self.broken_group().is_some() => "the cluster cannot be recovered yet. To recover only the control group, run `etcd-manager control recover`".to_owned(),
                _ => "the cluster cannot be recovered yet".to_owned(),
            };
            return Ok(Err(refused(&text)));
        }
        Ok(if self.broken_group().is_some() { Ok(()) } else { check_needed(evidence) })
    }

    /// Gets the consent for everything that the verdict announces.
    fn confirm(&self, found: &Found, ui: &mut Ui) -> Result<(), Failure> {
        let (arguments, name) = (self.job.arguments, &self.job.spec.name);
        if self.situation(found).rebuilds() {
            consent(arguments, &found.plan, ui)?;
        } else if self.broken_group().is_none() {
            return Ok(());
        }
        if arguments.is_confirmed() {
            return Ok(());
        }
        if !ui.can_ask() {
            let text = "nothing was changed: cannot ask for confirmation without a terminal. Pass `--yes` to continue";
            return Err(Failure::new(REFUSED, text));
        }
        ui.confirm_name(name, None, "confirm this plan")
    }

    async fn act(&self, confirmed: Found, session: &mut Session) -> Result<Outcome, Failure> {
        let arguments = self.job.arguments;
        if let Some(group) = self.broken_group() {
            let number = group.begin().await?;
            let host = &group.found.successor_host;
            session.error(&format!(
                "starting a new control group on {host}. If this command is interrupted, run it again"
            ));
            group.await_agents(number, arguments.timeout).await?;
            session.error("the control group is recovered");
        }
        // The evidence may have changed at the prompt, or with the new control group.
        let is_current = self.broken_group().is_none()
            && (arguments.is_confirmed() || confirmed.evidence.in_progress != 0);
        let shown = confirmed.plan.clone();
        let mut found =
            if is_current { confirmed } else { self.find_again(&shown, session).await? };
        if found.evidence.in_progress != 0 {
            return self.job.resume(&mut found.agent, found.evidence.in_progress, session).await;
        }
        if found.plan.serves() {
            session.error("the cluster has a quorum, so no node was stopped");
            return Ok(Outcome::Done);
        }
        let limit = self.limit(&found, &shown).map_err(|reason| {
            let (code, done) = match self.broken_group() {
                Some(_) => (HELD, "the control group is recovered, but the cluster is not"),
                None => (REFUSED, "nothing was changed"),
            };
            Failure::new(
                code,
                format!("{done}: {reason}. Run the same command again to see the current plan"),
            )
        })?;
        self.job.start(&mut found.agent, found.evidence.host, limit, session).await
    }

    /// Collects the evidence again. After a change of the control group, waits for it to settle.
    async fn find_again(&self, shown: &Plan, session: &Session) -> Result<Found, Failure> {
        let deadline = Instant::now() + SETTLE_MAX;
        loop {
            let found = self.find(session).await;
            let is_settled = found.as_ref().is_ok_and(|it| {
                it.plan.serves() || it.evidence.in_progress != 0 || self.limit(it, shown).is_ok()
            });
            if is_settled || self.broken_group().is_none() || Instant::now() >= deadline {
                return found;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The loss limit for the current plan, or why the consent to `shown` does not cover that plan (R18).
    fn limit(&self, found: &Found, shown: &Plan) -> Result<Option<u64>, String> {
        let (Found { evidence, plan, .. }, arguments) = (found, self.job.arguments);
        if !evidence.refused.is_empty() {
            return Err(evidence.refused.clone());
        }
        if !evidence.has_majority || !plan.recovers() {
            return Err("a recovery is not possible now".to_owned());
        }
        if arguments.is_confirmed() {
            return plan.limit_for(arguments.accept_loss);
        }
        if !plan.is_within(shown) {
            return Err("the plan now goes beyond what you confirmed".to_owned());
        }
        plan.limit_at_terminal()
    }

    fn evidence_text(&self, found: &Found, is_verbose: bool) -> String {
        if !is_verbose {
            return "\nPass --verbose to see the evidence.".to_owned();
        }
        let group = self.group.iter().map(|group| group.found.text.trim_end());
        let parts: Vec<&str> = group.chain([found.evidence.text.trim_end()]).collect();
        format!("\n{}\n", parts.join("\n\n"))
    }

    /// The agent's plan, with the state of the control group.
    fn document(&self, found: &Found) -> Value {
        let parse = |json: &str| serde_json::from_str::<Value>(json).unwrap_or_default();
        let mut document = parse(&found.evidence.json);
        if let Some(fields) = document.as_object_mut() {
            let group = self.group.as_ref().map(|group| parse(&group.found.json));
            fields.insert("control_group".to_owned(), json!(group));
            fields.insert("lost_hosts".to_owned(), json!(self.lost.hosts));
            fields.insert("next_commands".to_owned(), json!(self.next_commands(&found.plan)));
        }
        document
    }

    /// The commands that replace the lost nodes. A recovery itself rebuilds those on remaining hosts.
    fn next_commands(&self, plan: &Plan) -> Vec<String> {
        let Job { spec, hosts, file, arguments, .. } = self.job;
        let file = (*file != Path::new(connect::DEFAULT)).then(|| file.display().to_string());
        let AgentOptions { agent, tls } = arguments.agent_options.clone();
        let key =
            if offline_key::is_needed(self.job.file, &tls) { " --offline-key FILE" } else { "" };
        let path = |path: Option<PathBuf>| path.map(|path| path.display().to_string());
        let options = [
            ("--file", file),
            ("--context", tls.context),
            ("--agent", agent),
            ("--cert", path(tls.cert)),
            ("--key", path(tls.key)),
            ("--cacert", path(tls.cacert)),
        ];
        let option = |(name, value): (&str, Option<String>)| {
            Some(format!(" {name} {}", base::shell::word(&value?)))
        };
        let options: String = options.into_iter().filter_map(option).collect();
        let ssh = connect::ssh_user::option(&spec.name);
        let off = spec.nodes.iter().filter(|node| hosts.contains(&node.host));
        let moves = off.zip(1..).map(|(node, number): (_, u32)| {
            format!("move {} --host NEW-HOST-{number} {ssh}{key}", node.name)
        });
        let emptied =
            plan.voters.iter().filter(|it| plan.serves() && VoterClass::Lost.is(&it.class));
        let commands = moves.chain(emptied.map(|voter| format!("replace {}", voter.node)));
        commands.map(|command| format!("etcd-manager member {command}{options}")).collect()
    }
}

/// As [`check_possible`], with the advice for nodes that only need a start.
fn check_needed(evidence: &EvidenceResponse) -> Result<(), Failure> {
    if Conclusion::Restart.is(&evidence.verdict) && evidence.has_majority {
        let start = Remedy::run("start the nodes", AdvisedCommand::Start { nodes: Vec::new() });
        let text = "nothing was changed: a quorum may still exist.";
        return Err(Failure::new(REFUSED, text).with_remedy(start)); // R1
    }
    check_possible(evidence)
}

/// Why a named node does not count as lost. Either its host is off, or its own agent reports its data as lost (R1).
fn not_lost(node: &str, lost: &Lost, plan: &Plan) -> Option<String> {
    let voter = plan.voters.iter().find(|voter| voter.node == node)?;
    (!VoterClass::Lost.is(&voter.class) && !lost.hosts.contains(&voter.host)).then(|| {
        // R21
        if plan.serves() {
            return format!("{node} is not lost: its host responds, and the cluster has a quorum. Run `etcd-manager status` for the next step");
        }
        format!(
            "{node} is not lost: its host responds, and no agent reports its data as lost ({}). Leave it out of `--lost`. {MAY_SERVE}. If the host was reinstalled, see docs/operations/recovery.md#special-cases",
            voter.reason
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_never_advises_powering_off_a_serving_member_r21() {
        for (verdict, mentions_power) in [("serves", false), ("wait", true)] {
            let voter = json!({ "node": "n2", "host": "h2", "class": "INTACT", "reason": "" });
            let document = json!({ "verdict": verdict, "voters": [voter] });
            let plan = Plan::parse(&document.to_string()).unwrap();
            let refusal = not_lost("n2", &Lost::default(), &plan).unwrap();
            assert_eq!(refusal.contains("power"), mentions_power, "{refusal}");
        }
    }
}
