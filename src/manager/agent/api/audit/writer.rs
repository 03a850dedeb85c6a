//! The task that writes queued audit records to disk, and warns while it cannot.

use std::{io, sync::Arc, time::Duration};

use crate::{
    audit::{DIRECTORY, Record, files::Log},
    background::{Periodic, Round},
    cluster::AgentContext,
    requests::{audited, requester},
};

#[derive(Default)]
pub(crate) struct AuditWriter;

impl Periodic for AuditWriter {
    const NAME: &'static str = "audit log";
    const PERIOD: Duration = Duration::from_secs(5);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let mut failure = None;
        for log in Log::ALL {
            failure = write(cluster, log).await.err().or(failure);
        }
        cluster.audit.end_round(failure.is_some());
        Round::from(failure.map(|error| {
            format!(
                "cannot write the audit log in {}: {error}. Operations continue, and their records \
                 wait in memory. Repair the directory or free disk space before the agent restarts",
                cluster.host.settings.state_dir.join(DIRECTORY).display()
            )
        }))
    }

    async fn wake(&mut self, cluster: &AgentContext) {
        cluster.audit.added.notified().await;
    }
}

async fn write(cluster: &AgentContext, log: Log) -> io::Result<()> {
    let lines = cluster.audit.pending(log);
    if lines.is_empty() {
        return Ok(());
    }
    let _files = cluster.audit.files.lock().await;
    let (directory, bytes) = (cluster.host.settings.state_dir.join(DIRECTORY), lines.len());
    tokio::task::spawn_blocking(move || log.append(&directory, &lines)).await??;
    let dropped = cluster.audit.remove(log, bytes);
    if dropped > 0 {
        let gap = Record::started("records-lost", dropped.to_string());
        let (requester, outcome) = (requester::own(cluster), "failed".to_owned());
        audited::push(cluster, log, Record { requester, outcome, ..gap });
    }
    Ok(())
}
