//! Builds the members of a new cluster generation from one image. The seed's host creates the image and the others fetch
//! it. Each host restores it next to the old data, and swaps the directories once the generation is opened
//! (docs/internals/decisions/0024-a-recovery-builds-one-image.md).
//!
//! ```text
//!  seed's agent    Image ──> DATA.eN.image ──┐  (a temporary member verifies it before the opening)
//!  every agent     Stage ──> DATA.eN.image <─┘ ──> etcd-node restore ──> DATA.eN (WAL.eN)
//!                  Install: fence opened, record retired, DATA and WAL archived (R4), WAL.eN and DATA.eN renamed into place
//! ```

mod fetch;
mod image;
mod install;
mod leftovers;
mod numbering;
mod seed_log;
mod stage;

use std::path::{Path, PathBuf};

use base::Epoch;
use disk::Folder;
use lineage::{Accepted, Attempt, Choice, Fence, Hold};
use records::{Record, record_dir};
use spec::DataPlace;

use crate::{error::PathError, host::Host, recovery::error::RecoveryError};

pub(crate) use fetch::StageOrder;
pub use fetch::image_pieces;
pub(crate) use image::image;
pub(crate) use install::install;
pub(crate) use leftovers::remove_leftovers;
pub use numbering::recovery_token;
pub use seed_log::{ImageFacts, LogImage, Salvager, SeedLog};

pub(crate) use stage::stage;

/// Free space needed per byte of image: the image, the database, and the database's temporary
/// growth during the restore.
const FACTOR: u64 = 3;
/// Additional free space needed.
const SPARE_BYTES: u64 = 192 * 1024 * 1024;

/// The paths of one node's part in a recovery. They are next to its data directory, or inside it if
/// that is a mount point, so that installing needs only renames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Site {
    /// The node's directories, before and after the recovery.
    place: DataPlace,
    /// The data directory of `place`.
    home: Folder,
    /// The WAL directory of `place`, if it is separate.
    log: Option<Folder>,
    /// The directories in which the new member is built.
    staged: DataPlace,
    /// The recovery image.
    image: PathBuf,
    /// The data directory of the temporary member that verifies the image.
    verified: PathBuf,
}

impl Site {
    fn new(place: &DataPlace, home: Folder, log: Option<Folder>, epoch: Epoch) -> Self {
        let ending = format!("e{epoch}");
        let staged = DataPlace {
            data_dir: home.beside(&ending),
            wal_dir: log.as_ref().map(|log| log.beside(&ending)),
        };
        let image = home.beside(&format!("{ending}.image"));
        let verified = home.beside(&format!("{ending}.verify"));
        Self { place: place.clone(), home, log, staged, image, verified }
    }

    fn of(host: &Host, name: &str, choice: &Choice) -> Result<Self, RecoveryError> {
        let place = host.place_of(name);
        let place = place.ok_or_else(|| RecoveryError::DataDirUnknown { node: name.to_owned() })?;
        let find = |dir: &Path| Folder::find(dir).map_err(PathError::at(dir));
        let log = place.wal_dir.as_deref().map(find).transpose()?;
        Ok(Self::new(&place, find(&place.data_dir)?, log, choice.lineage.epoch))
    }

    /// Checks that `agent.toml` allows writing and archiving these directories.
    fn is_allowed(&self, host: &Host) -> Result<(), RecoveryError> {
        let Self { place, staged, .. } = self;
        let dirs = [&place.data_dir, &staged.data_dir].into_iter();
        let mut dirs = dirs.chain(place.wal_dir.iter()).chain(staged.wal_dir.iter());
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
    let folder = record_dir(&host.settings.records, choice.lineage.cluster, name)?;
    let record = Record::look(host.settings.disk.clone(), &folder);
    let fence = record.read::<Fence>()?.ok_or(RecoveryError::FenceMissing)?;
    let wanted = Hold::Accepted(Accepted { attempt, choice: choice.clone() });
    if fence.hold == wanted && fence.promised == attempt {
        return Ok(());
    }
    Err(RecoveryError::NotAccepted)
}

/// The most disk space that building a member from an image of this size needs.
pub const fn rebuild_bytes(image_bytes: u64) -> u64 {
    image_bytes.saturating_mul(FACTOR).saturating_add(SPARE_BYTES)
}
