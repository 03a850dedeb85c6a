//! `events --audit`: merges and prints the audit logs of all hosts.

use std::{
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use agent::audit::{DIRECTORY, Record, files};
use futures::future::join_all;
use ops::{
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use tonic::transport::Channel;
use wire::agentpb::{AuditRequest, AuditResponse, agent_client::AgentClient};

use crate::ui::Ui;

/// Fetches the log of each host. One that cannot be read has an `error`.
pub(super) async fn fetch(mut agent: AgentClient<Channel>) -> Result<Vec<AuditResponse>, Failure> {
    let first = agent.audit(AuditRequest::default()).await?.into_inner();
    let others = first.other_hosts.iter().cloned().map(|host| {
        let mut agent = agent.clone();
        async move {
            match agent.audit(AuditRequest { host: host.clone() }).await {
                Ok(response) => response.into_inner(),
                Err(status) => {
                    AuditResponse { host, error: Failure::from(status).text, ..Default::default() }
                }
            }
        }
    });
    let mut logs = join_all(others).await;
    logs.push(first);
    Ok(logs)
}

/// Reads the log of a stopped agent on this machine.
pub(super) fn read(state_dir: &Path) -> AuditResponse {
    match files::read_all(&state_dir.join(DIRECTORY)) {
        Ok(lines) => AuditResponse { lines, ..Default::default() },
        Err(error) => AuditResponse { error: error.to_string(), ..Default::default() },
    }
}

/// Prints the records in order of time. Fails afterwards if a host's log is missing.
pub(super) fn print(
    logs: &[AuditResponse],
    from_ms: u64,
    output: Output,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let from = UNIX_EPOCH + Duration::from_millis(from_ms);
    let from = humantime::format_rfc3339_millis(from).to_string();
    let (mut records, mut errors) = (Vec::new(), Vec::new());
    for log in logs {
        let host = if log.host.is_empty() { "this machine" } else { &log.host };
        let mut damaged = 0;
        for line in log.lines.lines().filter(|line| !line.is_empty()) {
            match serde_json::from_str::<Record>(line) {
                Ok(record) if record.time < from => {}
                Ok(record) => records.push((record, line)),
                Err(_) => damaged += 1,
            }
        }
        if damaged > 0 {
            ui.warning(&format!("damaged lines in the audit log of {host}: {damaged}"));
        }
        if !log.error.is_empty() {
            errors.push(format!("cannot read the audit log of {host}: {}", log.error));
        }
    }
    records.sort_by(|one, other| one.0.time.cmp(&other.0.time));
    for (record, json) in records {
        let line = if output == Output::Json { json.to_owned() } else { text(&record) };
        if !ui.copy(format!("{line}\n").as_bytes()) {
            break;
        }
    }
    if errors.is_empty() { Ok(Outcome::Done) } else { Err(Failure::failed(errors.join("\n"))) }
}

fn text(record: &Record) -> String {
    let Record { time, host, requester, operation, details, outcome, result, .. } = record;
    let mut line = format!("{time}  {host}  {outcome:<7}  {requester}: {operation}");
    if !details.is_empty() {
        line += &format!(" ({details})");
    }
    if !result.is_empty() {
        line += &format!(": {result}");
    }
    if !record.steps.is_empty() {
        line += &format!("; steps: {}", record.steps.join("; "));
    }
    agent::escape_controls(&line)
}
