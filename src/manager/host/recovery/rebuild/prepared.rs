//! Hands prepared files to the tasks of a restore, if they are exactly what those would build (R23).

use std::{io, path::Path, sync::Arc};

use control::recovery::Image;
use disk::{Disk, RealDisk};
use lineage::{Blueprint, Choice};

use crate::{
    host::{
        Host,
        preparation::{Preparation, PreparedMember},
    },
    recovery::{
        error::RecoveryError,
        rebuild::{PREPARED, RebuildPaths, leftovers::may_have_served, seed_log::ImageFacts},
        scratch_member::stock::StockEtcd,
    },
    storage::scratch::clear,
};

/// The preparation that the recovery in progress names, if it expected this choice and this spec.
fn committed(host: &Host, choice: &Choice) -> Option<Arc<Preparation>> {
    let state = host.control.state();
    let id = state.recovery.as_ref()?.request.prepared?.id;
    host.preparation.borrow().clone().filter(|job| {
        (job.request.id, job.request.spec_revision) == (id, state.spec_revision())
            && job.request.choice == *choice
            && !job.cancellation.is_cancelled()
            && job.report.lock().result == Some(Ok(()))
    })
}

/// Makes the tested image that of the recovery.
pub(super) fn take_image(host: &Host, name: &str, choice: &Choice) -> Option<ImageFacts> {
    let tested = committed(host, choice)?.report.lock().image.clone();
    let Image { sha256, bytes, revision, is_unverified, .. } = tested?;
    let from = RebuildPaths::in_epoch(host, name, PREPARED).ok()?.image;
    let to = RebuildPaths::of(host, name, choice).ok()?.image;
    // A new leader agent may repeat the task.
    let is_there = if from.exists() { rename(&from, &to).is_ok() } else { to.exists() };
    is_there.then_some(ImageFacts { sha256, bytes, revision, is_unverified })
}

/// Removes the node's prepared directory from the record, and returns it if it fits `blueprint`.
pub(crate) fn claim(
    host: &Host,
    name: &str,
    choice: &Choice,
    blueprint: &Blueprint,
) -> Option<PreparedMember> {
    let job = committed(host, choice)?;
    let member = job.members.lock().remove(name)?;
    (job.target.get()?.1 == *blueprint).then_some(member) // R23
}

/// Makes the prepared directory the staged one, and returns the output of its build. A directory that
/// does not fit is deleted, because its replacement needs the space.
pub(super) async fn take_member(
    host: &Host,
    name: &str,
    choice: &Choice,
    blueprint: &Blueprint,
) -> Result<Option<String>, RecoveryError> {
    let Some(job) = committed(host, choice) else {
        host.preparation.borrow().iter().for_each(|job| job.cancellation.cancel());
        return Ok(None);
    };
    let stock_flag = StockEtcd::of(host, name).await?.as_ref().map(StockEtcd::restore_flag);
    let member = claim(host, name, choice, blueprint).filter(|it| it.stock_flag == stock_flag);
    let from = RebuildPaths::in_epoch(host, name, PREPARED)?.staged;
    let (to, fits) = (RebuildPaths::of(host, name, choice)?.staged, member.is_some());
    let moved = tokio::task::spawn_blocking(move || -> io::Result<bool> {
        if may_have_served(&from)? {
            return Ok(false); // R4
        }
        if !fits {
            return clear(&from).map(|()| false);
        }
        // A new leader agent may repeat the task.
        if from.data_dir.exists() {
            clear(&to)?;
            from.wal_dir.iter().zip(&to.wal_dir).try_for_each(|(from, to)| rename(from, to))?;
            rename(&from.data_dir, &to.data_dir)?;
        }
        Ok(to.data_dir.exists() && wal::exists(&RealDisk, &to.log())?)
    });
    let (true, Some(member)) = (moved.await??, member) else { return Ok(None) };
    job.members.lock().insert(name.to_owned(), member.clone());
    Ok(Some(member.output))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    RealDisk.rename(from, to)?;
    RealDisk.sync_dir(to.parent().unwrap_or(to))
}
