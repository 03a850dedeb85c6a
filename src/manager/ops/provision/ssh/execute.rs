//! Carries out the planned work, one host at a time, and stops at the first failure.

use std::{path::PathBuf, time::Duration};

use spec::ClusterSpec;

use super::{agents::Agents, decide::AgentState, inspect::Host, install, report::note, transfer};
use crate::{
    environment::Environment, outcome::Failure, provision::enrol, reporter::Output,
    session::Session,
};

/// How long to wait for health before an upgrade.
const BEFORE_MAX: Duration = Duration::from_secs(20);
/// How long to wait for health after an agent has started.
pub(super) const AFTER_MAX: Duration = Duration::from_secs(90);

/// The inputs of the changes.
pub(super) struct Execution<'a> {
    pub(super) spec: &'a ClusterSpec,
    /// Whether the host to enrol is not part of the cluster.
    pub(super) is_outside: bool,
    pub(super) is_adoption: bool,
    /// Files that new hosts allow in addition to those of the spec.
    pub(super) files: &'a [PathBuf],
    pub(super) agents: &'a Agents<'a>,
    pub(super) environment: &'a Environment,
    pub(super) output: Output,
}

impl Execution<'_> {
    /// Starts stopped agents first, because an upgrade needs a healthy cluster. New hosts come last,
    /// and are left waiting for enrolment.
    pub(super) async fn run(
        &self,
        hosts: &[Host<'_>],
        session: &mut Session,
    ) -> Result<(), Failure> {
        let stopped = |host: &Host<'_>, cause: String| {
            Failure::failed(format!(
                "{}: {cause}\nStopped at this host. Fix the cause, then run the same command again to resume",
                host.name()
            ))
        };
        // The cluster may need these files to become healthy.
        for host in hosts.iter().filter(|host| host.state.is_some()) {
            let allowed = host.transfer.allow(&host.shell).await;
            allowed.map_err(|error| stopped(host, format!("cannot change agent.toml: {error}")))?;
            if !host.is_new() {
                self.copy(host, session).await.map_err(|cause| stopped(host, cause))?;
            }
        }
        for state in [AgentState::Stopped, AgentState::Running, AgentState::New] {
            for host in hosts.iter().filter(|host| host.state == Some(state)) {
                let done = match state {
                    AgentState::New => self.join(host, session).await,
                    _ if host.work.restarts => self.restart(host, session).await,
                    _ => Ok(()),
                };
                done.map_err(|cause| stopped(host, cause))?;
            }
        }
        Ok(())
    }

    async fn copy(&self, host: &Host<'_>, session: &mut Session) -> Result<(), String> {
        for (upload, replaced) in &host.transfer.copies {
            let copied =
                transfer::copy(&host.shell, upload, replaced.as_deref(), self.spec.user.as_deref())
                    .await;
            let path = upload.path.display();
            copied.map_err(|error| format!("cannot copy {path}: {error}"))?;
            note(session, self.output, &format!("{}: copied {path}", host.name()));
        }
        Ok(())
    }

    async fn install(&self, host: &Host<'_>, session: &mut Session) -> Result<(), String> {
        let Some(programs) = host.programs.filter(|_| host.work.installs) else { return Ok(()) };
        let (name, dir) = (host.name(), &host.survey.dir);
        let installed = install::programs(&host.shell, dir, programs, !host.is_new()).await;
        installed.map_err(|error| format!("cannot install the programs: {error}"))?;
        note(session, self.output, &format!("{name}: installed {} in {dir}", host.version));
        Ok(())
    }

    async fn join(&self, host: &Host<'_>, session: &mut Session) -> Result<(), String> {
        self.install(host, session).await?;
        let token =
            enrol::token_for(self.spec, host.name(), self.is_outside, self.files, self.environment);
        let token = token.map_err(|failure| failure.text)?.text();
        let joined = install::join(&host.shell, &host.survey.dir, &token).await;
        let warnings = joined.map_err(|error| format!("`etcd-manager join` failed: {error}"))?;
        // `join` warns only about an existing etcd service, which an adoption expects.
        for warning in warnings.iter().filter(|_| !self.is_adoption) {
            session.warning(&format!("{}: {warning}", host.name()));
        }
        note(session, self.output, &format!("{}: started the agent", host.name()));
        self.copy(host, session).await
    }

    async fn restart(&self, host: &Host<'_>, session: &mut Session) -> Result<(), String> {
        let (name, dir) = (host.name(), &host.survey.dir);
        let is_running = host.state == Some(AgentState::Running);
        // An earlier run has already replaced the programs of an unconfirmed host.
        if is_running && !host.survey.is_unconfirmed {
            self.agents.wait(name, true, BEFORE_MAX).await.map_err(|obstacle| {
                format!("an upgrade needs a healthy cluster, but {obstacle}. See `etcd-manager status`. To apply the spec without upgrading, omit --ssh")
            })?;
        }
        self.install(host, session).await?;
        let is_upgrade = host.work.installs || host.survey.is_unconfirmed;
        let started = match install::restart(&host.shell).await {
            Ok(()) => self.agents.wait(name, is_running, AFTER_MAX).await,
            Err(error) => Err(error.to_string()),
        };
        if let Err(cause) = started {
            let mut text = format!("the agent did not come back: {cause}");
            if is_upgrade && host.survey.installed.is_some() {
                let command = install::rollback_command(dir);
                text += &format!(
                    "\nTo go back to the previous programs, run as root on {name}:\n    {command}"
                );
            }
            return Err(text);
        }
        if is_upgrade {
            install::confirm(&host.shell, dir).await.map_err(|error| error.to_string())?;
        }
        let verb = if is_running { "restarted" } else { "started" };
        note(session, self.output, &format!("{name}: {verb} the agent"));
        Ok(())
    }
}
