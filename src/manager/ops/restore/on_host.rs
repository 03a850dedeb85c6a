//! Has an agent build the snapshot from the backups, so that no data passes through this machine.

use agent::SnapshotRecipe;
use tonic::{Code, Status, transport::Channel};
use wire::agentpb::{BuildSnapshotRequest, BuildSnapshotResponse, agent_client::AgentClient};

use super::{
    Job,
    snapshot::{Owner, Snapshot},
    source::RestoreSource,
    upload::Link,
};
use crate::{
    outcome::{Failure, REFUSED},
    reporter::Output,
    session::Session,
};

impl<'a> Job<'a> {
    /// Lets a host make the snapshot from its own files. Empty if the source is no backup.
    pub(super) fn recipe(self, source: &RestoreSource<'_>) -> String {
        let RestoreSource::Backup(point) = source else { return String::new() };
        let recipe = SnapshotRecipe {
            backup: point.manifest.id,
            sha256: point.manifest.snapshot.sha256.clone(),
            revision: point.state.revision,
            discards_v2_keys: self.arguments.discard_v2_keys,
            unknown_lease_ttl: Some(self.arguments.unknown_lease_ttl),
        };
        serde_json::to_string(&recipe).expect("a struct of strings and numbers is valid JSON")
    }

    /// Builds the snapshot on the agent's host if that is remote and can read the source, and otherwise here.
    pub(super) async fn read(
        self,
        source: &mut RestoreSource<'a>,
        link: Option<&mut Link>,
        session: &mut Session,
    ) -> Result<Snapshot, Failure> {
        let named = self.backups.catalog.sources().iter().map(|it| &it.store);
        let named = named.filter(|_| self.arguments.source.from.is_some());
        let (recipe, is_own) = (self.recipe(source), source.original(self.spec).is_none());
        if let (RestoreSource::Backup(point), Some(Link { agent, remote_host: Some(_) })) =
            (&mut *source, link)
            && !self.is_new
            && is_own
            && !named.clone().any(backup::Store::is_local)
        {
            let locations = named.map(|it| it.dir().display().to_string()).collect();
            // Like the announcement, this goes to standard error even with `--output json`.
            session.start_progress(Output::Text);
            let revision = point.state.revision;
            session.step(format!("Reading the backed-up state at revision {revision} on a host"));
            let built = build(agent, BuildSnapshotRequest { recipe, locations }, session).await;
            session.clear();
            match built {
                Ok((snapshot, faults)) => {
                    for fault in faults {
                        session.warning(&format!("used other files because of {fault}"));
                    }
                    point.bytes = snapshot.bytes;
                    return Ok(snapshot);
                }
                Err(status) => session.error(&fallback_note(status)?),
            }
        }
        self.read_here(source, session)
    }

    /// Has the host of a new cluster build the same snapshot from the object store, which saves the
    /// upload. `None` if it cannot, for example without the key.
    pub(super) async fn read_again_on_host(
        self,
        source: &RestoreSource<'_>,
        here: &Snapshot,
        agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<Option<Snapshot>, Failure> {
        let stores = self.backups.catalog.sources().iter().map(|it| &it.store);
        let stores = stores.filter(|it| !it.is_local() && it.is_named(&self.spec.name));
        let (recipe, locations) =
            (self.recipe(source), Vec::from_iter(stores.map(|it| it.dir().display().to_string())));
        if recipe.is_empty() || locations.is_empty() {
            return Ok(None);
        }
        session.start_progress(Output::Text);
        session.step("Reading the backed-up state from the object store on a host".to_owned());
        let built = build(agent, BuildSnapshotRequest { recipe, locations }, session).await;
        session.clear();
        let reviewed = backup::read_snapshot(&*self.environment.disk, &here.path)?.1.sha256;
        let is_same =
            |it: &Snapshot| matches!(&it.owner, Owner::Agent { sha256, .. } if *sha256 == reviewed);
        match built {
            Ok((snapshot, _)) => Ok(Some(snapshot).filter(is_same)),
            Err(status) => {
                let cause = status.message();
                session.error(&format!(
                    "note: uploading the state, because the host cannot read it: {cause}"
                ));
                Ok(None)
            }
        }
    }
}

/// The note for a failure that this machine may not have.
fn fallback_note(status: Status) -> Result<String, Failure> {
    let cause = match status.code() {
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

/// Also returns the faults of the files that were not used.
async fn build(
    agent: &mut AgentClient<Channel>,
    request: BuildSnapshotRequest,
    session: &mut Session,
) -> Result<(Snapshot, Vec<String>), Status> {
    let mut call = agent.build_snapshot(request).await?.into_inner();
    while let Some(response) = call.message().await? {
        if response.progress.is_empty() {
            let BuildSnapshotResponse { path, bytes, sha256, faults, .. } = response;
            let owner = Owner::Agent { sha256, _call: Box::new(call) };
            return Ok((Snapshot { path: path.into(), bytes, owner }, faults));
        }
        session.update(&|| response.progress.clone());
    }
    Err(Status::unavailable("the agent stopped before it had built the snapshot; try again"))
}
