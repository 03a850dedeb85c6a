//! Records the operations that a command performs itself: in an agent's audit log if one accepts the
//! report, and otherwise on this machine. A failure to record never stops the operation.

use std::{io, path::Path, time::Duration};

use agent::audit::{DIRECTORY, Record, files::Log};
use nix::unistd::{Uid, User};
use tokio::time::timeout;
use tonic::transport::Channel;
use wire::agentpb::{ReportOperationRequest, agent_client::AgentClient};

use crate::{
    connect::{self, options::AgentOptions},
    environment::Environment,
    outcome::{BAD_SPEC, Failure, HELD, OK, Outcome, REFUSED, USAGE},
    session::Session,
};

/// The timeout for finding an agent, and for each report.
const AGENT_MAX: Duration = Duration::from_secs(5);

/// An operation whose start has been recorded.
#[derive(Debug)]
pub struct Audited {
    agent: Option<Box<AgentClient<Channel>>>,
    record: Record,
}

/// The agent to report to, for a command that also works without one.
pub async fn find_agent(file: &Path, options: &AgentOptions) -> Option<AgentClient<Channel>> {
    timeout(AGENT_MAX, Box::pin(connect::agent_for(file, options))).await.ok()?.ok()
}

/// The exit status of a command.
pub fn exit_status(result: &Result<Outcome, Failure>) -> u8 {
    result.as_ref().map_or_else(|failure| failure.code, |outcome| outcome.code())
}

impl Audited {
    pub async fn start(
        agent: Option<AgentClient<Channel>>,
        operation: &str,
        details: String,
        session: &mut Session,
    ) -> Self {
        let record = Record { reported: true, ..Record::started(operation, details) };
        let mut audited = Self { agent: agent.map(Box::new), record };
        Box::pin(audited.write(session)).await;
        audited
    }

    /// Reports the result to this agent, because the first one may be lost.
    pub(crate) fn continue_with(&mut self, agent: AgentClient<Channel>) {
        self.agent = Some(Box::new(agent));
    }

    /// Records the result. `summary` must not be an error message, because those can quote secrets.
    pub async fn end(mut self, exit_status: u8, summary: &str, session: &mut Session) {
        let outcome = match exit_status {
            OK => "done",
            USAGE | BAD_SPEC | REFUSED => "refused",
            HELD => "held",
            _ => "failed",
        };
        let separator = if summary.is_empty() { "" } else { ", " };
        self.record.outcome = outcome.to_owned();
        self.record.result = format!("{summary}{separator}exit status {exit_status}");
        Box::pin(self.write(session)).await;
    }

    async fn write(&mut self, session: &mut Session) {
        let Record { id, operation, details, outcome, result, .. } = self.record.clone();
        let report = ReportOperationRequest { id, operation, details, outcome, result };
        if let Some(agent) = &mut self.agent
            && let Ok(Ok(_)) = timeout(AGENT_MAX, agent.report_operation(report)).await
        {
            return;
        }
        let contexts = connect::context::path();
        if let Some(parent) = contexts.as_deref().and_then(Path::parent)
            && let Err(error) = self.write_locally(parent, &session.environment)
        {
            session.warning(&format!(
                "cannot write the audit log in {}: {error}",
                parent.join(DIRECTORY).display()
            ));
        }
    }

    fn write_locally(&self, parent: &Path, environment: &Environment) -> io::Result<()> {
        let uid = Uid::effective();
        if connect::applied_files::is_foreign(parent) {
            return Err(io::Error::other("the directory belongs to another user"));
        }
        environment.disk.create_dir_all(parent)?;
        let user = User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |it| it.name);
        let record = Record { requester: format!("user {user}"), ..self.record.clone() };
        let line = record.into_line(environment.clock.wall());
        Log::Operations.append(&parent.join(DIRECTORY), &line)
    }
}
