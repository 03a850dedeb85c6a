//! Builds the members of a new cluster generation from one image. The seed's host creates the image and the others fetch
//! it. Each host restores it next to the old data, and swaps the directories once the generation is opened
//! (docs/internals/decisions/0024-a-recovery-builds-one-image.md).
//!
//! ```text
//!  seed's agent    Image ──> DATA.eN.image ──┐  (a temporary member verifies it before the opening)
//!  every agent     Stage ──> DATA.eN.image <─┘ ──> etcd-node restore ──> DATA.eN (WAL.eN)
//!                  Install: fence opened, record retired, DATA and WAL archived (R4), WAL.eN and DATA.eN renamed into place
//! ```
//!
//! A restore of a serving cluster makes these files beforehand (`prepare`), and the tasks only rename them (`prepared`).

mod bump;
mod fetch;
mod image;
mod import_cache;
mod install;
mod leftovers;
mod member;
mod numbering;
mod prepare;
pub(crate) mod prepared;
mod seed_log;
mod stage;

use std::path::{Path, PathBuf};

use base::Epoch;
use disk::Directory;
use lineage::{Accepted, Attempt, Choice, Fence, Hold};
use records::{Record, record_dir};
use spec::DataPaths;

use crate::{error::PathError, host::Host, recovery::error::RecoveryError};

pub use bump::blueprint;
pub use fetch::image_chunks;
pub(crate) use image::image;
pub(crate) use install::install;
pub(crate) use leftovers::remove_leftovers;
pub use numbering::recovery_token;
pub use prepare::{PREPARATION_LEASE, cancel_preparation, prepare, run_preparations};
pub use seed_log::{ImageFacts, LogImage, Salvager, SeedLog};

pub(crate) use stage::stage;

/// The epoch in the names of prepared files. No generation has it.
const PREPARED: Epoch = Epoch::new(0);

/// The paths of one node's part in a recovery. They are next to its data directory, or inside it if
/// that is a mount point, so that installing needs only renames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RebuildPaths {
    /// The node's directories, before and after the recovery.
    paths: DataPaths,
    /// The data directory of `paths`.
    home: Directory,
    /// The WAL directory of `paths`, if it is separate.
    log: Option<Directory>,
    /// The directories in which the new member is built.
    staged: DataPaths,
    /// The recovery image.
    image: PathBuf,
    /// The data directory of the temporary member that verifies the image.
    verified: PathBuf,
}

impl RebuildPaths {
    fn new(paths: &DataPaths, home: Directory, log: Option<Directory>, epoch: Epoch) -> Self {
        let ending = format!("e{epoch}");
        let staged = DataPaths {
            data_dir: home.alongside(&ending),
            wal_dir: log.as_ref().map(|log| log.alongside(&ending)),
        };
        let image = home.alongside(&format!("{ending}.image"));
        let verified = home.alongside(&format!("{ending}.verify"));
        Self { paths: paths.clone(), home, log, staged, image, verified }
    }

    fn of(host: &Host, name: &str, choice: &Choice) -> Result<Self, RecoveryError> {
        Self::in_epoch(host, name, choice.lineage.epoch)
    }

    fn in_epoch(host: &Host, name: &str, epoch: Epoch) -> Result<Self, RecoveryError> {
        let paths = host.paths_of(name);
        let paths = paths.ok_or_else(|| RecoveryError::DataDirUnknown { node: name.to_owned() })?;
        let find = |dir: &Path| Directory::find(dir).map_err(PathError::at(dir));
        let log = paths.wal_dir.as_deref().map(find).transpose()?;
        Ok(Self::new(&paths, find(&paths.data_dir)?, log, epoch))
    }

    /// Checks that `agent.toml` allows writing and archiving these directories.
    fn is_allowed(&self, host: &Host) -> Result<(), RecoveryError> {
        let Self { paths, staged, .. } = self;
        let dirs = [&paths.data_dir, &staged.data_dir].into_iter();
        let mut dirs = dirs.chain(paths.wal_dir.iter()).chain(staged.wal_dir.iter());
        Ok(dirs.try_for_each(|dir| host.permits_archive(dir))?)
    }
}

/// Checks that the node's fence has accepted exactly this choice, and has promised no later
/// attempt.
fn is_accepted(
    host: &Host,
    name: &str,
    attempt: Attempt,
    choice: &Choice,
) -> Result<(), RecoveryError> {
    let dir = record_dir(&host.settings.records, choice.lineage.cluster, name)?;
    let record = Record::open_read_only(host.settings.disk.clone(), &dir);
    let fence = record.read::<Fence>()?.ok_or(RecoveryError::FenceMissing)?;
    let desired = Hold::Accepted(Accepted { attempt, choice: choice.clone() });
    if fence.hold == desired && fence.promised == attempt {
        return Ok(());
    }
    Err(RecoveryError::NotAccepted)
}
