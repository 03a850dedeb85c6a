//! The snapshot between a restore's source and the agents: the request that names it, and its removal.

use std::path::Path;

use tokio::time::{Duration, sleep, timeout};
use wire::agentpb::{RecoverRequest, progress::Outcome as Verdict};

use super::{
    admission::is_needed,
    snapshot::Owner,
    upload::{self, Link},
};
use crate::{
    environment::Environment,
    outcome::{Failure, Outcome},
    session::Session,
};

/// How long a leader agent may still commit a restore whose command has disconnected.
const COMMIT_GRACE: Duration = Duration::from_secs(3);
const CLEAN_UP_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Staging {
    pub(crate) link: Link,
    /// The number of the restore, and of the snapshot that the agent may have.
    id: Option<u64>,
}

/// A snapshot that the agent can read.
pub(crate) struct Staged {
    pub(crate) request: RecoverRequest,
    owner: Owner,
}

impl Staging {
    pub(super) const fn new(link: Link) -> Self {
        Self { link, id: None }
    }

    /// Uploads the file unless it is on the agent's host, replacing an earlier upload. Completes
    /// `request` with the file's location.
    pub(crate) async fn send(
        &mut self,
        (file, mut owner): (&Path, Owner),
        mut request: RecoverRequest,
        environment: &Environment,
        report: impl FnMut(&dyn Fn() -> String),
    ) -> Result<Staged, Failure> {
        let id = *self.id.get_or_insert_with(|| base::unix_ms(environment.clock.wall()));
        let is_remote = self.link.remote_host.is_some();
        request.restore_id = id;
        request.snapshot_is_temporary = is_remote || !matches!(owner, Owner::Operator);
        request.snapshot = if is_remote && !matches!(owner, Owner::Agent { .. }) {
            upload::upload(&self.link.agent, &*environment.disk, file, id, report).await?
        } else {
            file.display().to_string()
        };
        // The agents finish a restore whose command is killed, and then remove the file.
        if let Owner::Command(file) = &mut owner
            && let Some(cleaner) = file.cleaner.take_if(|_| !is_remote)
        {
            cleaner.dismiss().unwrap_or_default();
        }
        Ok(Staged { request, owner })
    }

    /// Removes an upload that will not be restored. If this fails, the next restore removes it.
    pub(crate) async fn discard(&mut self) {
        if self.link.remote_host.is_some() {
            drop(timeout(CLEAN_UP_MAX, upload::clear(&mut self.link.agent, self.id.take())).await);
        }
    }

    /// Removes the snapshot, unless the restore may still need it.
    pub(super) async fn clean_up(
        &mut self,
        Staged { request, owner }: Staged,
        done: &Result<Outcome, Failure>,
        session: &mut Session,
    ) {
        let (agent, is_remote) = (&mut self.link.agent, self.link.remote_host.is_some());
        let path = &request.snapshot;
        // Without a final result, the recovery may be about to begin.
        let is_over = matches!(done, Ok(Outcome::Verdict(verdict)) if *verdict != Verdict::Held);
        if !is_over {
            sleep(COMMIT_GRACE).await;
        }
        let own = agent::staged_number(path);
        let remove = async {
            !is_needed(agent).await && (!is_remote || upload::clear(agent, own).await.is_ok())
        };
        let is_removed = timeout(CLEAN_UP_MAX, remove).await == Ok(true);
        let is_kept = match owner {
            Owner::Command(mut file) if !is_removed && !is_remote => file.disk.take().is_some(),
            // The agent removes a file that it has built.
            Owner::Agent { .. } => false,
            Owner::Command(_) | Owner::Operator => !is_removed && is_remote,
        };
        if is_kept {
            session.error(&format!(
                "keeping {path} because the restore may still need it; the next restore removes it"
            ));
        }
    }
}
