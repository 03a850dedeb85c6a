//! The calls that read the audit log and that add a command's own report to it.

use std::{io, time::Duration};

use tokio::time::timeout;
use tonic::{Request, Status};
use wire::agentpb::{AuditRequest, AuditResponse, ReportOperationRequest};

use crate::{
    audit::{
        DIRECTORY, Record,
        files::{self, Log},
    },
    cluster::AgentContext,
    forward::agent_at,
    group::connection::{self, Target},
    progress::forwarded,
    requests::{audited, requester},
};

/// The time for reading and transferring the whole log of one host.
const READ_MAX: Duration = Duration::from_secs(20);

/// Returns the log of this host, or asks the agent of another.
pub(crate) async fn read(cluster: &AgentContext, host: &str) -> Result<AuditResponse, Status> {
    let state = cluster.control.state();
    let own = cluster.host.name().unwrap_or_default();
    let mut others = state.group.agents.values().filter(|agent| agent.host != own);
    if host.is_empty() {
        let other_hosts = others.map(|agent| agent.host.clone()).collect();
        let read = timeout(READ_MAX, read_files(cluster)).await;
        let read = read.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let error = read.as_ref().err().map_or_default(ToString::to_string);
        let lines = read.unwrap_or_else(|_| pending(cluster));
        return Ok(AuditResponse { host: own.to_owned(), lines, error, other_hosts });
    }
    let record = others.find(|agent| agent.host == host).filter(|_| cluster.group.is_some());
    let record =
        record.ok_or_else(|| Status::not_found(format!("{host} is not in the control group")))?;
    let mut agent = agent_at(cluster, Target::of_record(record))?;
    match timeout(READ_MAX, agent.audit(forwarded(AuditRequest::default()))).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(Status::new(status.code(), connection::reason(&status))),
        Err(_) => Err(Status::unavailable(format!("no response within {READ_MAX:?}"))),
    }
}

async fn read_files(cluster: &AgentContext) -> io::Result<String> {
    let directory = cluster.host.settings.state_dir.join(DIRECTORY);
    let _files = cluster.audit.files.lock().await;
    let lines = tokio::task::spawn_blocking(move || files::read_all(&directory)).await??;
    Ok(lines + &pending(cluster))
}

fn pending(cluster: &AgentContext) -> String {
    Log::ALL.map(|log| cluster.audit.pending(log)).concat()
}

/// Records an operation that a command performs itself. The requester and the time are the agent's.
pub(crate) async fn report(cluster: &AgentContext, request: Request<ReportOperationRequest>) {
    let requester = requester::of(cluster, &request);
    let ReportOperationRequest { id, operation, details, outcome, result } = request.into_inner();
    let record = Record { id, requester, operation, details, outcome, result, ..Record::default() };
    audited::push(cluster, Log::Operations, Record { reported: true, ..record });
    cluster.audit.flush().await;
}
