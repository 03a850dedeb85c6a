//! Replaces the cluster's state with a backup or snapshot. The steps are in `driver`.

pub(crate) mod access;
pub(crate) mod admission;
mod announce;
pub(crate) mod destination;
pub(crate) mod driver;
mod epoch;
mod handover;
mod isolation;
mod on_host;
pub(crate) mod prefix;
mod presence;
mod rebuild;
mod review;
mod scratch;
pub(crate) mod snapshot;
mod source;
pub(crate) mod staging;
mod stored;
mod target;
pub(crate) mod upload;
pub(crate) mod v2_keys;

use std::{cell::OnceCell, path::PathBuf, time::Duration};

use spec::ClusterSpec;

pub use self::{
    admission::last_recovery,
    prefix::{restore_by_endpoints, selection::KeySelection},
};
use self::{
    destination::Destination,
    driver::{Ending, drive},
    stored::Stored,
    target::Target,
};
use crate::{
    audit::exit_status,
    catalog::{
        discover::{BackupSource, ClusterBackups},
        restore_point::RestorePointSelector,
    },
    connect,
    environment::Environment,
    outcome::{Failure, Outcome},
    provision::ssh::SshOptions,
    reporter::Output,
    session::Session,
};

/// The state to restore, and how to restore it.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct RestoreRequest {
    pub selector: RestorePointSelector,
    /// Restore from this snapshot or data directory instead of a backup.
    pub from_snapshot: Option<PathBuf>,
    /// Write only these keys back into the running cluster.
    pub prefix: Option<KeySelection>,
    /// With `prefix`: also replace keys that have changed since.
    pub overwrite: bool,
    /// Accept a `from_snapshot` file without a correct checksum, such as a copy of member/snap/db.
    pub skip_hash_check: bool,
    /// The restored cluster gets no keys, users and roles of API v2.
    pub discard_v2_keys: bool,
    /// Accept a `from_snapshot` directory that has no v3 data.
    pub v2_only: bool,
    /// The TTL in seconds for leases whose own was not recorded.
    pub unknown_lease_ttl: i64,
    /// Do not back up the current state first.
    pub no_backup: bool,
    /// Restore even if the previous restore was of the same state.
    pub again: bool,
    /// The operator confirms that no reachable host was reverted to an earlier state.
    pub trust_records: bool,
    /// Start even if a host has less free disk space than the estimate.
    pub skip_space_check: bool,
    /// The operator accepts that the restored state may grant more access.
    pub allow_weaker_auth: bool,
    /// Read the files and check that the restore is possible, and change nothing.
    pub dry_run: bool,
    /// Confirm with the cluster's name instead of at a prompt.
    pub confirm: Option<String>,
    /// For a rebuild: the operator confirms that the old hosts are permanently off.
    pub confirm_lost: bool,
    /// How to set up the hosts of a new cluster.
    pub ssh: SshOptions,
    /// How long to follow the restore.
    pub timeout: Duration,
    pub output: Output,
    pub source: BackupSource,
}

pub async fn restore(
    arguments: &RestoreRequest,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    match &arguments.prefix {
        Some(prefix) => Box::pin(prefix::restore(prefix, arguments, session)).await,
        None => agent::connection::patiently(Box::pin(replace(arguments, session))).await,
    }
}

/// What the steps of a restore share.
#[derive(Clone, Copy)]
struct Job<'a> {
    arguments: &'a RestoreRequest,
    spec: &'a ClusterSpec,
    backups: &'a ClusterBackups,
    /// Whether the cluster has yet to be formed.
    is_new: bool,
    environment: &'a Environment,
}

async fn replace(arguments: &RestoreRequest, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let BackupSource { spec_file, agent_options, .. } = &arguments.source;
    let loaded = &Box::pin(connect::current_spec(spec_file, agent_options)).await?.loaded;
    let RestoreRequest { dry_run: is_dry_run, timeout, output, .. } = *arguments;
    let destination =
        Destination { loaded, agent_options, is_dry_run, timeout, output, environment };
    let target = Box::pin(Target::find(destination, arguments, session)).await?;
    let (backups, is_desired) = (&OnceCell::new(), Box::new(|_| true));
    let mut source = Stored { arguments, destination, target, backups, is_desired, audited: None };
    let done = match Box::pin(drive(&mut source, destination, session)).await {
        Ok(Ending::DryRun(verdict)) => {
            verdict.inspect(|it| session.error(it));
            Ok(Outcome::Done)
        }
        Ok(Ending::Resumed(mut earlier, outcome)) => {
            source.refuse_other_state(&mut earlier).await.map(|()| outcome)
        }
        Ok(Ending::Performed(outcome)) => Ok(outcome),
        Err(failure) => Err(failure),
    };
    if let Some(audited) = source.audited {
        audited.end(exit_status(&done), "", session).await;
    }
    done
}
