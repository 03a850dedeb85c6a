//! Refuses to use the latest listed state if it may not be the one that the operator means.

use backup::BackupId;
use host::problem::Remedy;

use super::{
    discover::{BackupSource, ClusterBackups},
    loss,
    restore_point::{RestorePoint, RestorePointSelector},
};
use crate::{
    audit, connect,
    consent::{self, Consent},
    outcome::{Failure, REFUSED},
    session::Session,
};

/// Refuses a backup that follows a loss of data, unless an option has selected it.
pub fn refuse_loss(
    backups: &ClusterBackups,
    selector: &RestorePointSelector,
    selected: BackupId,
) -> Result<(), Failure> {
    if !selector.is_latest() {
        return Ok(());
    }
    let losses = loss::before(&backups.catalog, selected)?;
    let Some(last) = losses.first() else { return Ok(()) };
    let command = |id: BackupId| consent::repeated(&["--id", &id.to_string()]);
    let text = format!(
        "nothing was changed: {}\nTo use the last backup before the latest loss, run:\n  {}\nTo use the latest backup anyway, run:\n  {}",
        Vec::from_iter(losses.iter().map(ToString::to_string)).join("\n"),
        command(last.before.id),
        command(selected)
    );
    Err(Failure::new(REFUSED, text))
}

/// R21: requires consent before a state is taken for the last one, although a location was not listed.
pub fn confirm(
    backups: &ClusterBackups,
    selector: &RestorePointSelector,
    point: &RestorePoint<'_>,
    is_dry_run: bool,
    session: &mut Session,
) -> Result<(), Failure> {
    // The state at a time has a note unless it is known exactly.
    let is_last = selector.is_latest() || selector.at.is_some() && point.note.is_some();
    if !backups.is_incomplete || !is_last {
        return Ok(());
    }
    let revision = point.state.revision.to_string();
    let danger = format!(
        "a host, directory or object store cannot be listed, and it may have writes after revision {revision}. They are left out unless you make it available"
    );
    let consent = Consent { danger: &danger, options: &["--revision", &revision] };
    if !selector.accepts_loss {
        return consent.require(is_dry_run, session);
    }
    if consent.is_given(is_dry_run, session)? {
        return Ok(());
    }
    // `recover` has no option that selects a state.
    let name = point.manifest.cluster.as_str();
    let words = ["restore", "--revision", &revision, "--again", "--no-backup", "--confirm", name];
    let remedy = Remedy::run("to accept that, run", Vec::from(words.map(str::to_owned)).into());
    Err(Failure::new(REFUSED, format!("nothing was changed: {danger}")).with_remedy(remedy))
}

/// What the agents know of the cluster's present state.
#[derive(Debug, Clone, Copy, Default)]
pub struct Present {
    epoch: u64,
    /// Known only with a quorum. No location can have a later state.
    pub revision: Option<i64>,
}

impl Present {
    pub async fn ask(source: &BackupSource) -> Option<Self> {
        let agent = Box::pin(audit::find_agent(&source.spec_file, &source.agent_options));
        let mut agent = agent.await?;
        let epoch = connect::lineage(&mut agent).await.ok()??.epoch.get();
        let status = connect::status(&mut agent).await.ok().filter(|it| it.quorum.tolerance >= 0);
        let revision = status.and_then(|it| it.members.iter().filter_map(|it| it.revision).max());
        Some(Self { epoch, revision })
    }

    /// Refuses a backup that may hold the state that a restore or recovery has discarded.
    pub fn refuse_earlier_epoch(self, selected: BackupId) -> Result<(), Failure> {
        if selected.epoch >= self.epoch {
            return Ok(());
        }
        let danger = format!(
            "the latest backup, {selected}, predates the last recovery or restore, and may hold the state that it discarded"
        );
        let remedy = "run `etcd-manager backup create` first, or select a state from `etcd-manager backup list` with --revision or --id";
        Err(Failure::new(REFUSED, format!("nothing was written: {danger}"))
            .with_remedy(Remedy::manual(remedy)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_an_earlier_epoch_is_not_the_latest_state() {
        let (present, id) = (Present { epoch: 2, revision: None }, |epoch| BackupId {
            epoch,
            revision: 9,
            at_s: 5,
        });
        assert_eq!(present.refuse_earlier_epoch(id(1)).unwrap_err().code, REFUSED);
        present.refuse_earlier_epoch(id(2)).unwrap();
    }
}
