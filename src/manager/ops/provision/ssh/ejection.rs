//! `eject --ssh`: gives every member a plain unit, releases the cluster, and restarts the members under
//! those units. Each run reads the state of the hosts again, so an interrupted run resumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use spec::{ClusterSpec, Loaded};
use tokio::time::Instant;
use tonic::{Streaming, transport::Channel};
use wire::agentpb::{
    AdoptRequest, CreateBackupRequest, PauseRequest, Progress, VerifyBackupRequest,
    agent_client::AgentClient, progress::Kind,
};

use super::{
    probe::ProbeRequest,
    prober::Prober,
    shell::{SCRIPT_MAX, Shell},
    survey::survey,
};
use crate::{
    connect,
    outcome::{Failure, OK, Outcome},
    provision::{
        eject::{
            Plan, check_ready, directory,
            on_host::{Action, EjectRequest, MemberState, Phase},
            record, refused,
        },
        enrol::tokens::PKI_DIR,
    },
    session::Session,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const UPGRADE: &str = "its agent is outdated. Run `etcd-manager apply --ssh USER` first";
const ENDS: &str = "Backups, certificate renewal, defragmentation and recovery will end. The data, the member IDs and the clients' credentials stay the same.";

/// The arguments of `eject --ssh`.
#[derive(Debug)]
pub struct Ejection<'a> {
    pub user: &'a str,
    /// The cluster's name, from `--confirm`.
    pub confirm: Option<&'a String>,
    /// How long a member may take to become healthy.
    pub timeout: Duration,
    pub is_dry_run: bool,
}

struct Hosts {
    plan: Plan,
    probers: BTreeMap<String, Prober>,
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    Done,
    /// Restart the member with this index.
    Restart(usize),
    /// Wait for the member with this index.
    Wait(usize),
}

impl Ejection<'_> {
    /// Ejects a cluster that the agents still manage with the spec `applied`.
    pub async fn run(
        &self,
        agent: &mut AgentClient<Channel>,
        applied: &Loaded,
        plan: Plan,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let mut hosts = Box::pin(self.connect(plan, session.can_ask())).await?;
        let states = hosts.ask_all(&Action::Check).await.map_err(|it| refused(&it.text))?;
        let is_new = states.iter().all(|it| it.phase == Phase::Managed);
        let report = connect::status(agent).await?;
        if is_new {
            check_ready(&report)?;
        }
        hosts.plan.check_members(&report)?;
        if !self.approve(&hosts.plan, &states, session)? {
            return Ok(());
        }
        let steps = async {
            if is_new {
                back_up(agent, &applied.spec, session).await?;
            }
            hosts.ask_all(&Action::Stage).await?;
            // The restarts depend on these checks, so they must work before anything is final.
            let states = hosts.ask_all(&Action::Observe).await?;
            if let Some(member) = states.iter().find(|it| is_new && it.fault.is_some()) {
                return Err(unhealthy(member));
            }
            let pause = PauseRequest { reason: "eject".to_owned(), ..PauseRequest::default() };
            finish(agent.pause(pause).await?.into_inner()).await?;
            hosts.ask_all(&Action::Install).await?;
            session.line("installed the units; waiting for the agents to confirm them");
            release(agent, applied, session).await?;
            self.restart_all(&mut hosts, session).await
        };
        Box::pin(steps).await.map_err(|it| resumable(&it))
    }

    /// Finishes the ejection of a released cluster. `spec` only has to name one of its hosts.
    pub async fn resume(&self, spec: &ClusterSpec, session: &mut Session) -> Result<(), Failure> {
        let (file, mut stored) = (record(&spec.name).display().to_string(), None);
        for node in &spec.nodes {
            let shell = self.shell(&node.host, session.can_ask());
            let text = shell.run(r#"[ ! -e "$1" ] || cat "$1""#, &[&file], &[], SCRIPT_MAX).await;
            let text = text.map_err(|error| Failure::failed(format!("{}: {error}", node.host)))?;
            stored = serde_json::from_str::<Plan>(&text).ok();
            if stored.is_some() {
                break;
            }
        }
        let unmanaged =
            || refused("the agents manage no cluster, and there is no ejection to resume");
        let mut hosts =
            Box::pin(self.connect(stored.ok_or_else(unmanaged)?, session.can_ask())).await?;
        let states = hosts.ask_all(&Action::Observe).await?;
        if states.iter().any(|it| it.phase == Phase::Managed) {
            return Err(unmanaged());
        }
        if !self.approve(&hosts.plan, &states, session)? {
            return Ok(());
        }
        Box::pin(self.restart_all(&mut hosts, session)).await.map_err(|it| resumable(&it))
    }

    fn shell(&self, host: &str, may_prompt: bool) -> Shell {
        Shell { user: self.user.to_owned(), host: host.to_owned(), may_prompt }
    }

    /// Uses the program that each agent runs, because an older agent would also start its members.
    async fn connect(&self, plan: Plan, may_prompt: bool) -> Result<Hosts, Failure> {
        let mut probers = BTreeMap::new();
        for host in plan.hosts() {
            let failed = |cause: String| refused(&format!("{host}: {cause}"));
            let shell = self.shell(host, may_prompt);
            let found = survey(&shell, Path::new(PKI_DIR)).await;
            let found = found.map_err(|it| failed(it.to_string()))?;
            if found.running.is_some() && found.running != found.installed.map(|it| it.manager) {
                return Err(failed(UPGRADE.to_owned()));
            }
            let prober = Prober::start(&shell, &found.dir, None).await;
            probers.insert(host.to_owned(), prober.map_err(|it| failed(it.to_string()))?);
        }
        Ok(Hosts { plan, probers })
    }

    /// Describes the work and asks for confirmation. Returns `false` in a dry run.
    fn approve(
        &self,
        plan: &Plan,
        states: &[MemberState],
        session: &mut Session,
    ) -> Result<bool, Failure> {
        for MemberState { name, host, unit, phase, .. } in states {
            let verb = if *phase == Phase::Plain { "already runs" } else { "will be restarted" };
            session.line(&format!("{host}: {name} {verb} under {unit}"));
        }
        if states.iter().all(|it| it.phase == Phase::Managed) {
            session.line(ENDS);
        }
        if plan.members.len() < 3 && states.iter().any(|it| it.phase != Phase::Plain) {
            session.warning("with fewer than three voters, each restart interrupts the cluster");
        }
        if !self.is_dry_run {
            session.confirm_name(&plan.cluster, self.confirm, "eject it")?;
        }
        Ok(!self.is_dry_run)
    }

    async fn restart_all(&self, hosts: &mut Hosts, session: &mut Session) -> Result<(), Failure> {
        let (mut started, mut since) = (BTreeSet::new(), Instant::now());
        let states = loop {
            let states = hosts.ask_all(&Action::Observe).await?;
            match next(&states, &started) {
                Next::Done => break states,
                Next::Restart(at) => {
                    let MemberState { name, host, unit, .. } = &states[at];
                    session.line(&format!("{host}: restarting {name} under {unit}"));
                    hosts.ask(host, &Action::Restart(name.clone())).await?;
                    started.insert(at);
                    since = Instant::now();
                }
                Next::Wait(at) if since.elapsed() >= self.timeout => {
                    return Err(unhealthy(&states[at]));
                }
                Next::Wait(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        let cluster = &hosts.plan.cluster;
        session.line(&format!(
            "Cluster {cluster} is healthy and runs without etcd-manager. Its settings are in {} on each host.",
            directory(cluster).display()
        ));
        if let Some(expires) = states.iter().filter_map(|it| it.expires.as_ref()).min() {
            session.line(&format!("Renew the members' certificates before {expires}."));
        }
        let all = Vec::from_iter(hosts.plan.hosts().into_iter().map(spec::tls::bare)).join(" ");
        session.line(&format!(
            "Set up your own backups, then remove the agents:\n\n    etcd-manager uninstall {all} --ssh {}\n    etcd-manager context remove {cluster}",
            self.user
        ));
        Ok(())
    }
}

/// A member that is down is started at once. A running one is stopped only while all others are
/// healthy, and the leader last. `started` are those that this run has restarted.
fn next(states: &[MemberState], started: &BTreeSet<usize>) -> Next {
    let all = || 0..states.len();
    let is_due = |at: &usize, phase: Phase| states[*at].phase == phase && !started.contains(at);
    if let Some(at) = all().find(|at| is_due(at, Phase::Down)) {
        return Next::Restart(at);
    }
    let is_fit = |at: &usize| {
        states[*at].fault.is_none()
            && (states[*at].phase == Phase::Plain || is_due(at, Phase::Pending))
    };
    let unfit = Vec::from_iter(all().filter(|at| !is_fit(at)));
    match unfit[..] {
        [] => {
            let due = all().filter(|at| is_due(at, Phase::Pending));
            due.min_by_key(|at| states[*at].is_leader).map_or(Next::Done, Next::Restart)
        }
        [at] if is_due(&at, Phase::Pending) => Next::Restart(at),
        [first, ..] => {
            Next::Wait(unfit.iter().copied().find(|at| started.contains(at)).unwrap_or(first))
        }
    }
}

impl Hosts {
    async fn ask(&mut self, host: &str, action: &Action) -> Result<Vec<MemberState>, Failure> {
        let failed = |cause: &str| Failure::failed(format!("{host}: {cause}"));
        let eject =
            EjectRequest { plan: self.plan.clone(), host: host.to_owned(), action: action.clone() };
        let request = ProbeRequest { eject: Some(eject), ..ProbeRequest::default() };
        let prober =
            self.probers.get_mut(host).ok_or_else(|| failed("not a host of the cluster"))?;
        let answer = Box::pin(prober.ask_within(&request, SCRIPT_MAX)).await;
        let states = answer.map_err(|it| failed(&it.to_string()))?.ejected;
        states.ok_or_else(|| failed(UPGRADE))?.map_err(|it| failed(&it))
    }

    /// Stops at the first host that fails.
    async fn ask_all(&mut self, action: &Action) -> Result<Vec<MemberState>, Failure> {
        let mut states = Vec::new();
        for host in Vec::from_iter(self.probers.keys().cloned()) {
            states.extend(self.ask(&host, action).await?);
        }
        Ok(states)
    }
}

fn unhealthy(MemberState { name, host, unit, fault, .. }: &MemberState) -> Failure {
    let fault = fault.as_deref().unwrap_or("its unit does not run it");
    Failure::failed(format!(
        "{host}: {name} is not ready: {fault}. See `journalctl -u {unit}` there"
    ))
}

/// Hosts may have been changed, so the status is never that of a refusal.
fn resumable(failure: &Failure) -> Failure {
    Failure::failed(format!(
        "{}\nFix the cause, then run the same command again to resume",
        failure.text
    ))
}

async fn back_up(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    session: &mut Session,
) -> Result<(), Failure> {
    let Some(backup) = &spec.backup else { return Ok(()) };
    session.line("taking a last backup ...");
    let lines = agent.create_backup(CreateBackupRequest::default()).await?.into_inner();
    session.line(&finish(lines).await?);
    if !backup.verify {
        let id = connect::status(agent).await?.backup.and_then(|it| it.id).unwrap_or_default();
        finish(agent.verify_backup(VerifyBackupRequest { id }).await?.into_inner()).await?;
    }
    Ok(())
}

/// Has the agents release the cluster. They refuse unless every member has a plain unit.
pub async fn release(
    agent: &mut AgentClient<Channel>,
    applied: &Loaded,
    session: &mut Session,
) -> Result<(), Failure> {
    let request =
        AdoptRequest { release: true, text: applied.text.clone(), ..AdoptRequest::default() };
    finish(agent.adopt(request).await?.into_inner()).await?;
    session.line("the agents have released the cluster");
    Ok(())
}

/// Waits for a request to succeed, and returns its last line. Ctrl-C keeps its default action, which
/// following the request through a [`Reporter`] would disable for the later steps.
async fn finish(mut lines: Streaming<Progress>) -> Result<String, Failure> {
    while let Some(line) = lines.message().await? {
        if line.kind() == Kind::End {
            return match Outcome::Verdict(line.outcome()).code() {
                OK => Ok(line.text),
                code => Err(Failure::new(code, line.text)),
            };
        }
    }
    Err(Failure::failed("lost the connection to the agent"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first member leads. Upper case is healthy: `O` runs its old process, and `P` its unit.
    fn decide(members: &str, started: &[usize]) -> Next {
        let state = |(at, letter): (usize, char)| MemberState {
            phase: match letter.to_ascii_lowercase() {
                'o' => Phase::Pending,
                'p' => Phase::Plain,
                _ => Phase::Down,
            },
            fault: letter.is_lowercase().then(String::new),
            is_leader: at == 0,
            ..MemberState::default()
        };
        next(&Vec::from_iter(members.char_indices().map(state)), &started.iter().copied().collect())
    }

    #[test]
    fn an_ejection_stops_a_member_only_while_all_others_are_healthy() {
        assert_eq!(decide("OOO", &[]), Next::Restart(1));
        for waiting in ["OdO", "OpO", "OOO", "odo"] {
            assert_eq!(decide(waiting, &[1]), Next::Wait(1), "{waiting}");
        }
        assert_eq!(decide("OpO", &[]), Next::Wait(1));
        assert_eq!(decide("OPO", &[1]), Next::Restart(2));
        assert_eq!(decide("OPP", &[1, 2]), Next::Restart(0));
        assert_eq!(decide("OOo", &[]), Next::Restart(2));
        assert_eq!(decide("opd", &[1]), Next::Restart(2));
        assert_eq!(decide("PPP", &[]), Next::Done);
    }
}
