//! One part of a backup's upload. It needs no access to the uploader, which can send deltas meanwhile.

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
};

use super::{directories::Directories, transfer::Transfer};
use crate::{
    manifest::{Manifest, Verified},
    store::{Store, if_found},
};

#[derive(Debug)]
pub(super) enum Work {
    /// Starts the upload of a directory's backup.
    Begin(Box<(Store, Manifest)>),
    Continue(Box<Transfer>),
}

/// Sends or reads back one part of a backup.
#[derive(Debug)]
pub struct PartJob {
    pub(super) work: Work,
    pub(super) directories: Directories,
    pub(super) to: Store,
    pub(super) checkpoint: PathBuf,
}

/// The result of a [`PartJob`], for [`crate::Uploader::finish_part`].
#[derive(Debug)]
pub struct PartOutcome {
    /// `None` if the upload could not start.
    pub(super) transfer: Option<Transfer>,
    pub(super) bytes: io::Result<u64>,
}

impl PartJob {
    /// Blocks for as long as the transfer makes progress. A damaged local copy is marked as such and
    /// not sent.
    #[must_use]
    pub fn run(self, now_s: u64) -> PartOutcome {
        let Self { work, mut directories, to, checkpoint } = self;
        let transfer = match work {
            Work::Continue(transfer) => Ok(Some(*transfer)),
            Work::Begin(source) => {
                let (id, (dir, manifest)) = (source.1.id, *source);
                match Transfer::begin(&mut directories, &dir, &to, manifest, &checkpoint) {
                    Err(error) if error.kind() == ErrorKind::InvalidData => {
                        let damaged = Verified::damaged(now_s * 1000, error.to_string());
                        let mark = move |dir: &Store| dir.note_verified(id, &damaged);
                        directories.call(&dir, 0, mark).map(|()| None)
                    }
                    started => if_found(started),
                }
            }
        };
        match transfer {
            Ok(Some(mut it)) => {
                PartOutcome { bytes: it.step(&mut directories), transfer: Some(it) }
            }
            other => PartOutcome { bytes: other.map(|_| 0), transfer: None },
        }
    }
}
