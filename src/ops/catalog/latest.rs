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
    reporter::Reporter,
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
    reporter: &mut dyn Reporter,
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
        return consent.require(is_dry_run, reporter);
    }
    if consent.is_given(is_dry_run, reporter)? {
        return Ok(());
    }
    // `recover` has no option that selects a state.
    let name = point.manifest.cluster.as_str();
    let words = ["restore", "--revision", &revision, "--again", "--no-backup", "--confirm", name];
    let remedy = Remedy::run("to accept that, run", Vec::from(words.map(str::to_owned)).into());
    Err(Failure::new(REFUSED, format!("nothing was changed: {danger}")).with_remedy(remedy))
}

/// The revision of a cluster that has a quorum. No location can have a later state.
pub async fn served_revision(source: &BackupSource) -> Option<i64> {
    let mut agent = Box::pin(audit::find_agent(&source.spec_file, &source.agent_options)).await?;
    let status = connect::status(&mut agent).await.ok().filter(|it| it.quorum.tolerance >= 0)?;
    status.members.iter().filter_map(|member| member.revision).max()
}
