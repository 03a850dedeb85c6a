//! `--ssh`: checks the hosts of a spec, installs or upgrades the programs on them, and enrols their
//! agents. No host is changed unless all pass the checks. No progress is recorded here: each
//! run reads the state of the hosts again, so an interrupted run resumes.

pub mod adoption;
mod agents;
pub mod binaries;
mod checks;
mod decide;
pub mod ejection;
mod execute;
mod files;
mod inspect;
mod install;
mod installed;
mod node_files;
pub mod probe;
mod prober;
mod programs;
pub(super) mod remote;
pub mod removal;
mod report;
mod route;
pub mod shell;
pub mod sudo;
mod supply;
mod survey;
pub mod tarball;
mod transfer;

use std::path::PathBuf;

use spec::ClusterSpec;

use self::{
    agents::Agents,
    execute::{AFTER_MAX, Execution},
    inspect::{Host, Inspection},
    programs::Programs,
    report::{HostPlan, note},
    shell::Shell,
    supply::Supply,
};
use crate::{
    connect::{options::AgentOptions, ssh_user},
    environment::Environment,
    outcome::{Failure, REFUSED},
    provision::{digests::Digests, enrol, lost_cluster, pending_rebuild, workstation},
    reporter::Output,
    session::Session,
};

/// The options for setting hosts up over SSH.
#[derive(Debug, Clone, Default)]
pub struct SshOptions {
    /// The SSH user. `None` leaves the hosts unchanged.
    pub ssh: Option<String>,
    /// Directory with the etcd-manager and etcd-node to install.
    pub programs: Vec<PathBuf>,
    /// Also replace programs that are newer, or another build of the same version.
    pub replace_programs: bool,
    /// The files to copy, as `FILE` or `FILE=PATH`.
    pub copy: Vec<String>,
    /// Digests of stock etcd to trust in addition to those of `binaries.sum`.
    pub etcd_sha256: Vec<String>,
}

/// The hosts to set up, and how.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Setup<'a> {
    pub spec: &'a ClusterSpec,
    /// The only host to change. `None` means all hosts of the spec.
    pub only: Option<&'a str>,
    /// Whether that host is not part of the cluster. It is then enrolled even if it once was.
    pub is_outside: bool,
    /// Whether the spec's nodes already run, and the CA has yet to be created.
    pub is_adoption: bool,
    /// Files that new hosts allow in addition to those of the spec.
    pub files: &'a [PathBuf],
    /// The backups of a lost cluster, which may hold its stock etcd.
    pub backups: Option<&'a backup::Store>,
    pub options: &'a SshOptions,
    pub agent_options: &'a AgentOptions,
    pub output: Output,
    pub is_dry_run: bool,
}

impl<'a> Setup<'a> {
    /// Sets up all hosts.
    pub const fn new(
        spec: &'a ClusterSpec,
        options: &'a SshOptions,
        agent_options: &'a AgentOptions,
        output: Output,
    ) -> Self {
        let (is_outside, is_adoption, is_dry_run) = (false, false, false);
        Self {
            spec,
            only: None,
            files: &[],
            backups: None,
            is_outside,
            is_adoption,
            options,
            agent_options,
            output,
            is_dry_run,
        }
    }
}

/// The work that was done, or that a dry run planned.
#[derive(Debug, Default)]
pub struct Prepared {
    pub hosts: Vec<HostPlan>,
    /// The command that restores the previous programs, for each host that was upgraded.
    rollbacks: Vec<String>,
}

impl Prepared {
    fn has(&self, action: &str) -> bool {
        self.hosts.iter().any(|host| host.actions.contains(&action))
    }

    pub fn has_work(&self) -> bool {
        self.hosts.iter().any(|host| !host.actions.is_empty())
    }

    /// Whether some agent is not running before the work, so that the cluster cannot be planned.
    pub fn lacks_agents(&self) -> bool {
        self.has("enrol") || self.has("start")
    }

    /// Whether some agent cannot use a file of the spec before the work.
    pub fn lacks_files(&self) -> bool {
        self.has("copy") || self.has("allow")
    }

    /// Whether one of those files is not a binary.
    pub fn lacks_secrets(&self) -> bool {
        self.hosts.iter().any(|host| host.has_secrets)
    }

    /// After the apply, prints how to connect to a new cluster, or how to undo an upgrade.
    pub fn conclude(
        &self,
        spec: &ClusterSpec,
        is_done: bool,
        output: Output,
        session: &mut Session,
    ) {
        if !is_done && !self.rollbacks.is_empty() {
            session.error(&format!(
                "To go back to the previous programs, run this as root on one host at a time, then run `etcd-manager apply`:\n  {}",
                self.rollbacks.join("\n  ")
            ));
        }
        if is_done && !self.hosts.is_empty() && output == Output::Text {
            session.line(&report::how_to_connect(spec));
        }
    }
}

/// Does nothing without `--ssh`.
pub async fn prepare(setup: Setup<'_>, session: &mut Session) -> Result<Prepared, Failure> {
    let environment = &*session.environment();
    let Setup { spec, is_outside, files, options, agent_options, output, .. } = setup;
    let Some(user) = &options.ssh else { return Ok(Prepared::default()) };
    let shells = Box::pin(sessions_for(setup, user, session.can_ask())).await?;
    let mut uploads = transfer::read(spec, &options.copy, &*environment.disk, session)?;
    let mut digests = Digests::beside(&spec.source, &*environment.disk)?;
    let (programs, agents) =
        (read_programs(options, environment)?, Agents::new(spec, agent_options)?);
    if output == Output::Text {
        session.line("checking the hosts over SSH ...");
    }
    let inspection = Inspection { setup, programs: &programs, agents: &agents, environment };
    supply::warnings(&uploads, &digests).for_each(|it| session.warning(&it));
    let mut hosts = Box::pin(inspection.survey_all(shells)).await;
    let supply = Supply::new(setup, &digests, &hosts);
    let found = Box::pin(supply.complete(&mut hosts, &mut uploads)).await;
    let hosts = Box::pin(inspection.run(hosts, &uploads)).await;
    check_new_hosts(&hosts, setup)?;
    let mut prepared = Prepared::default();
    prepared.hosts.extend(hosts.iter().map(HostPlan::of));
    let enrolled = hosts.iter().filter(|host| host.survey.is_enrolled).map(Host::name);
    pending_rebuild::check_hosts(spec, enrolled, &*environment.disk)?;
    show(&prepared.hosts, setup, session)?;
    if setup.is_dry_run {
        return Ok(prepared);
    }
    if setup.is_adoption && hosts.iter().any(Host::is_new) {
        workstation::set_up_workstation(spec, environment)?;
        let pki = spec.source.with_file_name("pki");
        note(
            session,
            output,
            &format!(
                "{} holds the agents' CA; keep a safe copy. Your context uses the certificate of {}",
                pki.display(),
                workstation::OPERATOR
            ),
        );
    }
    ssh_user::remember(&spec.name, user);
    transfer::keep(spec, &uploads, &*environment.disk, session)?;
    // A spec from the agents has the path of another machine.
    if setup.is_adoption || spec.source.is_file() {
        digests.record_and_report(found, &*environment.disk, session);
    }
    match route::save(spec, &agent_options.tls) {
        Ok(change) => change.iter().for_each(|text| note(session, output, text)),
        Err(failure) => session.warning(&failure.text),
    }
    let agents = &Agents::new(spec, agent_options)?;
    let is_adoption = setup.is_adoption;
    let execution = Execution { spec, is_outside, is_adoption, files, agents, environment, output };
    Box::pin(execution.run(&hosts, session)).await?;
    Box::pin(enrol::complete(spec, agent_options, session)).await?;
    for host in hosts.iter().filter(|host| host.is_new()) {
        agents.wait(host.name(), false, AFTER_MAX).await.map_err(|cause| {
            Failure::failed(format!(
                "{}: the agent does not answer after its enrolment: {cause}. Check its log, then run the same command again",
                host.name()
            ))
        })?;
    }
    let upgraded = hosts.iter().filter(|host| host.work.installs && host.work.restarts);
    let rollback = |host: &Host<'_>| {
        format!("{}: {}", host.name(), install::rollback_command(&host.survey.dir))
    };
    prepared.rollbacks.extend(upgraded.map(rollback));
    Ok(prepared)
}

/// Fails if this machine cannot enrol the new hosts, or if they would replace a lost cluster.
fn check_new_hosts(hosts: &[Host<'_>], setup: Setup<'_>) -> Result<(), Failure> {
    if setup.is_adoption {
        return Ok(());
    }
    if hosts.iter().any(Host::is_new) {
        enrol::check_can_enrol(setup.spec)?;
    }
    if setup.only.is_none() && hosts.iter().all(Host::is_new) {
        return lost_cluster::refusal(setup.spec)?.map_or(Ok(()), Err);
    }
    Ok(())
}

/// Leaves out the hosts that were declared lost, unless they are to be set up.
async fn sessions_for(
    setup: Setup<'_>,
    user: &str,
    may_prompt: bool,
) -> Result<Vec<Shell>, Failure> {
    let mut all = shells(setup.spec, user, may_prompt)?;
    if let Some(only) = setup.only
        && let Some(mut agent) = crate::connect::find_agent(setup.spec, setup.agent_options).await
        && let Ok(report) = crate::connect::status(&mut agent).await
    {
        let is_lost = |host: &str| report.hosts.iter().any(|it| it.lost && it.host == host);
        all.retain(|it| it.host == only || !is_lost(&it.host));
    }
    Ok(all)
}

fn shells(spec: &ClusterSpec, user: &str, may_prompt: bool) -> Result<Vec<Shell>, Failure> {
    let mut shells: Vec<Shell> = Vec::new();
    for host in spec.nodes.iter().map(|node| &node.host) {
        if shells.iter().all(|shell| shell.host != *host) {
            shells.push(Shell { user: user.to_owned(), host: host.clone(), may_prompt });
        }
    }
    if spec.renewal.is_none() && host::remote_hosts(spec).is_empty() {
        let text = "all nodes of the spec are on this machine; run the command without --ssh";
        return Err(Failure::new(REFUSED, text));
    }
    Ok(shells)
}

/// Reads the directories of `--programs`, or else the running program's.
fn read_programs(
    options: &SshOptions,
    environment: &Environment,
) -> Result<Vec<Programs>, Failure> {
    if options.programs.is_empty() {
        return Ok(vec![Programs::read(&environment.manager)?]);
    }
    options.programs.iter().map(|dir| Programs::read(&dir.join("etcd-manager"))).collect()
}

/// Prints the plan, or fails with the problems of all hosts.
fn show(hosts: &[HostPlan], setup: Setup<'_>, session: &mut Session) -> Result<(), Failure> {
    let mut problems = String::new();
    for HostPlan { host, warnings, problems: own, .. } in hosts {
        warnings.iter().for_each(|text| session.warning(&format!("{host}: {text}")));
        problems.extend(own.iter().map(|text| format!("{host}: {text}\n")));
    }
    let is_document = setup.is_dry_run && setup.output == Output::Json;
    if !problems.is_empty() {
        if is_document {
            session.line(&serde_json::json!({ "hosts": hosts, "plan": null }).to_string());
        }
        return Err(Failure::new(REFUSED, format!("{problems}no host was changed")));
    }
    for HostPlan { host, summary, .. } in hosts.iter().filter(|_| !is_document) {
        note(session, setup.output, &format!("  {host}: {summary}"));
    }
    Ok(())
}
