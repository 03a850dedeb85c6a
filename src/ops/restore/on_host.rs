//! Has an agent build the snapshot from the backups, so that no data passes through this machine.

use agent::SnapshotRecipe;
use tonic::{Code, Status, Streaming, transport::Channel};
use wire::agentpb::{BuildSnapshotRequest, BuildSnapshotResponse, agent_client::AgentClient};

use super::{
    Job,
    source::{Readable, RestoreSource},
};
use crate::{
    catalog::{lease_warning::report_leases, restore_point::RestorePoint},
    outcome::{Failure, REFUSED},
    reporter::{Output, Reporter},
};

/// The file to restore.
pub(super) enum Snapshot {
    Local(Readable),
    OnHost(Box<HostSnapshot>),
}

pub(super) struct HostSnapshot {
    pub(super) file: BuildSnapshotResponse,
    /// The agent keeps the file while this is open.
    _call: Streaming<BuildSnapshotResponse>,
}

impl<'a> Job<'a> {
    /// Lets a host make the snapshot from its own files. Empty if the source is no backup.
    pub(super) fn recipe(&self, source: &RestoreSource<'_>) -> String {
        let RestoreSource::Backup(point) = source else { return String::new() };
        let recipe = SnapshotRecipe {
            backup: point.manifest.id,
            sha256: point.manifest.snapshot.sha256.clone(),
            revision: point.state.revision,
            discards_v2_keys: self.arguments.discard_v2_keys,
            unknown_lease_ttl: self.arguments.unknown_lease_ttl,
        };
        serde_json::to_string(&recipe).expect("a struct of strings and numbers is valid JSON")
    }

    /// Like [`Job::read`], but on the agent's host if that is remote and can read the source.
    pub(super) async fn read_nearby(
        &self,
        source: RestoreSource<'a>,
        remote: Option<&mut AgentClient<Channel>>,
        reporter: &mut dyn Reporter,
    ) -> Result<(RestoreSource<'a>, Option<Snapshot>), Failure> {
        let named = self.backups.catalog.sources().iter().map(|it| &it.store);
        let named = named.filter(|_| self.arguments.source.from.is_some());
        if let (RestoreSource::Backup(point), Some(agent)) = (&source, remote)
            && !self.is_new
            && source.original(self.spec).is_none()
            && !named.clone().any(backup::Store::is_local)
        {
            let locations = named.map(|it| it.dir().display().to_string()).collect();
            let request = BuildSnapshotRequest { recipe: self.recipe(&source), locations };
            // Like the announcement, this goes to standard error even with `--output json`.
            reporter.start_progress(Output::Text);
            let revision = point.state.revision;
            reporter.step(format!("Reading the backed-up state at revision {revision} on a host"));
            let built = build(agent, request, reporter).await;
            reporter.clear();
            match built {
                Ok(built) => {
                    for fault in &built.file.faults {
                        reporter.warning(&format!("used other files because of {fault}"));
                    }
                    let point = RestorePoint { bytes: built.file.bytes, ..point.clone() };
                    return Ok((
                        RestoreSource::Backup(point),
                        Some(Snapshot::OnHost(Box::new(built))),
                    ));
                }
                Err(status) => reporter.error(&fallback_note(status)?),
            }
        }
        let (source, file) = self.read(source, reporter)?;
        Ok((source, file.map(Snapshot::Local)))
    }

    /// Lists the leases without a recorded TTL, and applies `--unknown-lease-ttl` if that remains to be done.
    pub(super) fn review_leases(
        &self,
        source: &RestoreSource<'_>,
        snapshot: Option<Snapshot>,
        reporter: &mut dyn Reporter,
    ) -> Result<Option<Snapshot>, Failure> {
        match snapshot {
            Some(Snapshot::Local(file)) => {
                return Ok(Some(Snapshot::Local(self.limit_leases(file, reporter)?)));
            }
            Some(Snapshot::OnHost(ref built)) => {
                report_leases(
                    &built.file.unknown_leases,
                    self.arguments.unknown_lease_ttl,
                    reporter,
                );
            }
            None if self.arguments.dry_run => self.preview_leases(source, reporter),
            None => {}
        }
        Ok(snapshot)
    }
}

/// The note for a failure that this machine may not have.
fn fallback_note(status: Status) -> Result<String, Failure> {
    let cause = match status.code() {
        Code::Unimplemented => "its agent is too old",
        Code::DataLoss => status.message(),
        Code::ResourceExhausted => {
            let text = format!(
                "nothing was changed: cannot write the snapshot on the agent's host: {}. Free disk space there, or select another host with --agent",
                status.message()
            );
            return Err(Failure::new(REFUSED, text));
        }
        _ => return Err(status.into()),
    };
    Ok(format!("note: reading the backup on this machine, because the host cannot: {cause}"))
}

async fn build(
    agent: &mut AgentClient<Channel>,
    request: BuildSnapshotRequest,
    reporter: &mut dyn Reporter,
) -> Result<HostSnapshot, Status> {
    let mut call = agent.build_snapshot(request).await?.into_inner();
    while let Some(response) = call.message().await? {
        if response.progress.is_empty() {
            return Ok(HostSnapshot { file: response, _call: call });
        }
        reporter.update(&|| response.progress.clone());
    }
    Err(Status::unavailable("the agent stopped before it had built the snapshot; try again"))
}
