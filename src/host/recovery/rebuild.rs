//! The image of a recovery, on the hosts: made at the seed, fetched by the others, built into a dir beside the one that is
//! there, and put in its place once the new lineage is opened (docs/decisions/0024-a-recovery-builds-one-image.md).
//!
//! ```text
//!  seed's agent    Image ──> DATA.eN.image ──┐  (verified before OPEN: a temporary member of it reads and writes)
//!  every agent     Stage ──> DATA.eN.image <─┘ ──> etcd-node restore ──> DATA.eN (WAL.eN)
//!                  Install: fence opened, record retired, DATA and WAL archived (R4), WAL.eN and DATA.eN take their names
//! ```

mod fetch;
mod image;
mod install;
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
pub use seed_log::{ImageFacts, LogImage, Salvager, SeedLog};

pub(crate) use stage::stage;

/// Bytes to be free for each of the image's: itself, the store and what the store needs while it is filled.
const FACTOR: u64 = 3;
/// And besides.
const BESIDES: u64 = 192 * 1024 * 1024;

/// Where a node's part of a recovery lies: beside its data, or in it where that is a mount point, so that it takes its place
/// by renames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Site {
    /// Where its data is, and will be.
    place: DataPlace,
    /// The data dir of that.
    home: Folder,
    /// The log outside of it.
    log: Option<Folder>,
    /// What is built.
    staged: DataPlace,
    /// The file that it is built from.
    image: PathBuf,
    /// The member that verifies that file, for a moment.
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

    /// Of a node of this host.
    fn of(host: &Host, name: &str, choice: &Choice) -> Result<Self, RecoveryError> {
        let place = host.place_of(name);
        let place = place.ok_or_else(|| RecoveryError::DataDirUnknown { node: name.to_owned() })?;
        let find = |dir: &Path| Folder::find(dir).map_err(PathError::at(dir));
        let log = place.wal_dir.as_deref().map(find).transpose()?;
        Ok(Self::new(&place, find(&place.data_dir)?, log, choice.lineage.epoch))
    }

    /// What this host may have written and put away, asked anew.
    fn is_allowed(&self, host: &Host) -> Result<(), RecoveryError> {
        let Self { place, staged, .. } = self;
        let dirs = [&place.data_dir, &staged.data_dir].into_iter();
        let mut dirs = dirs.chain(place.wal_dir.iter()).chain(staged.wal_dir.iter());
        Ok(dirs.try_for_each(|dir| host.permits_archive(dir))?)
    }
}

/// Whether this host has accepted exactly that, and no attempt has come since.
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

/// What building a member from an image of so many bytes takes, at most.
pub const fn rebuild_bytes(image_bytes: u64) -> u64 {
    image_bytes.saturating_mul(FACTOR).saturating_add(BESIDES)
}
