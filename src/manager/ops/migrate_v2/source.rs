//! The requests of `migrate-v2` to an agent: the cluster's v2 keys, and a verified backup of them.

use std::path::Path;

use backup::{Backup, BackupId, Inventory};
use base::v2::V2Keys;
use spec::Lineage;
use tonic::{Streaming, transport::Channel};
use wire::agentpb::{
    CreateBackupRequest, ListBackupsRequest, Progress, VerifyBackupRequest,
    agent_client::AgentClient,
    progress::{Kind, Outcome},
};

use crate::{
    connect::{self, options::AgentOptions},
    outcome::Failure,
    session::Session,
};

pub(super) struct V2Source(AgentClient<Channel>);

impl V2Source {
    pub(super) async fn connect(
        file: &Path,
        agent_options: &AgentOptions,
    ) -> Result<Self, Failure> {
        connect::agent_for(file, agent_options).await.map(Self)
    }

    /// All v2 keys, including hidden ones and every write that was acknowledged before the call.
    pub(super) async fn current(&mut self) -> Result<V2Keys, Failure> {
        agent::read_v2_keys(&mut self.0).await.map_err(|status| {
            let Failure { code, text, .. } = status.into();
            Failure::new(code, format!("cannot read the v2 keys: {text}"))
        })
    }

    /// Returns a verified backup whose v2 keys were read no earlier than `keys`. It therefore holds
    /// each of `keys` that has not changed since.
    pub(super) async fn back_up(
        &mut self,
        keys: &V2Keys,
        lineage: &Lineage,
        session: &mut Session,
    ) -> Result<BackupId, Failure> {
        let lines = self.0.create_backup(CreateBackupRequest { pin: true }).await?;
        follow(lines.into_inner(), session).await?;
        let locations = self.0.list_backups(ListBackupsRequest::default()).await?;
        let locations = locations.into_inner().locations.into_iter();
        let inventories =
            locations.filter_map(|it| serde_json::from_str::<Inventory>(&it.inventory).ok());
        let holds_keys = |backup: &Backup| {
            backup.whole().is_some_and(|manifest| {
                manifest.uuid == lineage.uuid.to_string()
                    && manifest.id.epoch == lineage.epoch.get()
                    && manifest.facts.v2.is_some_and(|v2| v2.raft_index >= keys.raft_index)
            })
        };
        let backups = inventories.flat_map(|inventory| inventory.backups).filter(holds_keys);
        let is_pinned = |backup: &Backup| backup.whole().is_some_and(|manifest| manifest.pinned);
        let Some(backup) = backups.max_by_key(|it| (is_pinned(it), it.id, it.verified.is_some()))
        else {
            return Err(not_backed_up(
                "the new backup does not contain them. Check that every host runs this version of etcd-manager",
            ));
        };
        if backup.verified.is_none() {
            let request = VerifyBackupRequest { id: backup.id.to_string() };
            follow(self.0.verify_backup(request).await?.into_inner(), session).await?;
        }
        Ok(backup.id)
    }
}

async fn follow(mut lines: Streaming<Progress>, session: &mut Session) -> Result<(), Failure> {
    while let Some(line) = lines.message().await? {
        match line.kind() {
            Kind::End if line.outcome() == Outcome::Converged => return Ok(()),
            Kind::End => return Err(not_backed_up(&line.text)),
            Kind::Note => session.aside(&line.text),
            _ => session.update(&|| line.text.clone()),
        }
    }
    Err(not_backed_up("the agent closed the connection"))
}

fn not_backed_up(cause: &str) -> Failure {
    Failure::failed(format!(
        "cannot back up the v2 keys: {cause}. They are copied, and none was deleted. Fix the cause, then run the same command"
    ))
}
