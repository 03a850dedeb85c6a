//! The only code that moves a backup or a delta from one location to another. Both ends may be
//! directories or object stores, and the source may be on another host.

mod source;
mod upload;

use std::{
    io::{self, ErrorKind, Sink, Write as _},
    path::PathBuf,
};

use base::shown_bytes;
use bucket::Refusal;
use disk::{DiskFile, Open};

use self::{source::Source, upload::Upload};
use crate::{
    catalog::Catalog,
    delta::{DeltaId, Position},
    directory::Directory,
    free_space::{WatchedDisk, require_free_space},
    manifest::{Manifest, Verified},
    meter::Meter,
    packing::Hashed,
    store::{Backup, CHUNK_BYTES, Store, if_found},
};

/// One step of a copy to a directory reads this many pieces.
const PIECES_A_STEP: usize = 4;
/// With a rate limit, a step takes about a second unless its pieces would be smaller than this.
const PIECE_BYTES_MIN: u64 = 32 << 10;

/// The limits of a copy to a directory.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// The disk space that it must leave free.
    pub floor: u64,
    /// The bytes per second at which another host is read.
    pub rate: Option<u64>,
}

/// How far a [`Transfer`] has come.
#[derive(Debug, Clone)]
pub enum Stage {
    /// It has not started, or must start over.
    New,
    Sending,
    /// The file is complete and checked, and awaits [`Transfer::install`].
    Complete,
    /// The destination already has this intact copy.
    Present(Box<Backup>),
    /// The destination has the backup in an archive tier.
    Archived,
}

#[derive(Debug)]
enum Destination {
    File(Box<dyn DiskFile>, Hashed<Sink>),
    Object(Box<Upload>),
}

/// The copy of one backup, in short steps. After an error, the next step resumes it or starts over.
#[derive(Debug)]
pub struct Transfer {
    source: Source,
    to: Store,
    /// A directory's unfinished file, or the local record of an upload's parts.
    working_file: PathBuf,
    limits: Limits,
    stage: Stage,
    destination: Option<Destination>,
    /// Whether the destination has a failed verification result for an earlier copy.
    replaces_fault: bool,
    meter: Meter,
}

impl Transfer {
    #[must_use]
    pub fn new(
        from: Store,
        Directory(to): &Directory,
        manifest: Manifest,
        working_file: PathBuf,
        limits: Limits,
    ) -> Self {
        let (source, to, meter) = (Source::new(from, manifest), to.clone(), to.meter.clone());
        Self {
            source,
            to,
            working_file,
            limits,
            stage: Stage::New,
            destination: None,
            replaces_fault: false,
            meter,
        }
    }

    pub(crate) fn is_of(&self, from: &Store, manifest: &Manifest) -> bool {
        (self.source.store.dir(), &self.source.manifest) == (from.dir(), manifest)
    }

    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage.clone()
    }

    /// Describes the progress, and reports it to the destination's meter.
    pub fn progress(&self) -> String {
        let (what, bytes) = match &self.destination {
            Some(Destination::Object(upload)) => upload.progress(),
            Some(Destination::File(_, written)) => ("copied", written.bytes),
            None => ("sent", 0),
        };
        let Manifest { id, stored, .. } = &self.source.manifest;
        self.meter.set(what, bytes, stored.bytes);
        let detail = self
            .meter
            .describe()
            .unwrap_or_else(|| format!("{what}: {}", shown_bytes(stored.bytes)));
        format!("{id}: {detail}")
    }

    /// Moves or reads back one part. Returns its size.
    ///
    /// # Errors
    /// `InvalidData` if the source's file is damaged.
    pub fn step(&mut self) -> io::Result<u64> {
        if matches!(self.stage, Stage::New) {
            self.start()?;
        }
        let moved = match &mut self.destination {
            None => return Ok(0),
            Some(Destination::File(file, written)) => {
                write_pieces(&self.source, self.limits, &**file, written)
            }
            Some(Destination::Object(upload)) => upload.step(&self.source),
        };
        match &self.destination {
            Some(Destination::Object(upload)) if upload.is_done() => self.stage = Stage::Complete,
            Some(Destination::Object(upload)) if !upload.is_abandoned() => {}
            Some(Destination::File(_, written)) if moved.is_ok() => {
                if written.bytes >= self.source.manifest.stored.bytes {
                    self.stage = Stage::Complete;
                }
            }
            // The first error is the one to report.
            _ => self.abandon().unwrap_or_default(),
        }
        self.progress();
        moved
    }

    fn start(&mut self) -> io::Result<()> {
        let (to, manifest) = (&self.to, &self.source.manifest);
        // The listing may have been stale.
        let found = match to.find(manifest.id) {
            Err(error) if Refusal::of(&error) == Some(Refusal::Archived) => {
                self.stage = Stage::Archived;
                return Ok(());
            }
            // Sending it again either replaces the object or reports the missing permission.
            Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => None,
            found => found?,
        };
        self.replaces_fault = found.as_ref().is_some_and(|it| it.fault.is_some());
        if let Some(intact) = found.filter(|it| it.whole().is_some()) {
            self.stage = Stage::Present(Box::new(intact));
            return Ok(());
        }
        let bytes = manifest.stored.bytes;
        self.source.open()?;
        self.destination = Some(if to.is_object_store() {
            Destination::Object(Box::new(Upload::start(&self.source, to, &self.working_file)?))
        } else {
            to.create()?;
            if_found(to.disk.remove_file(&self.working_file))?;
            WatchedDisk::new(to.disk.clone(), self.limits.floor).left_after(to.dir(), bytes)?;
            Destination::File(
                to.disk.open(&self.working_file, Open::Create)?,
                Hashed::new(io::sink()),
            )
        });
        self.stage = Stage::Sending;
        Ok(())
    }

    /// Removes what has been sent.
    pub fn abandon(&mut self) -> io::Result<()> {
        self.stage = Stage::New;
        match self.destination.take() {
            Some(Destination::Object(mut upload)) => upload.abandon(),
            _ if self.to.is_object_store() => Ok(()),
            _ => if_found(self.to.disk.remove_file(&self.working_file)).map(drop),
        }
    }

    /// Turns the complete file into a backup. Nothing else may write a backup to a directory meanwhile.
    pub fn install(&mut self, verified: Option<&Verified>) -> io::Result<Backup> {
        let (to, id) = (self.to.clone(), self.source.manifest.id);
        let manifest = match (&self.stage, &self.destination) {
            (Stage::Complete, Some(Destination::Object(upload))) => {
                to.publish(upload.manifest())?;
                upload.manifest().clone()
            }
            (Stage::Complete, _) => {
                if let Some(intact) = to.find(id)?.filter(|it| it.whole().is_some()) {
                    return self.abandon().map(|()| intact);
                }
                to.finish(&self.working_file, &self.source.manifest)?;
                // The next listing tries again.
                to.remember().unwrap_or_default();
                self.source.manifest.clone()
            }
            _ => return Err(io::Error::new(ErrorKind::Interrupted, "the copy was interrupted")),
        };
        match verified {
            Some(verified) => to.note_verified(id, verified)?,
            None if self.replaces_fault || to.is_local() => to.forget_verified(id)?,
            None => {}
        }
        Ok(Backup { verified: verified.cloned(), ..Backup::unverified(manifest) })
    }
}

/// Appends to a directory's unfinished file. Each step is synced, so that no member waits for a long sync.
fn write_pieces(
    source: &Source,
    limits: Limits,
    file: &dyn DiskFile,
    written: &mut Hashed<Sink>,
) -> io::Result<u64> {
    let piece =
        limits.rate.map_or(u64::MAX, |rate| PIECE_BYTES_MIN.max(rate / PIECES_A_STEP as u64));
    let (before, total) = (written.bytes, source.manifest.stored.bytes);
    for _ in 0..PIECES_A_STEP {
        if written.bytes < total {
            let content = source.read(written.bytes, piece.min(CHUNK_BYTES as u64))?;
            file.write_at(&content, written.bytes)?;
            written.write_all(&content)?;
        }
    }
    if written.bytes >= total {
        source.require(&written.content())?;
    }
    file.sync().map(|()| written.bytes - before)
}

impl Store {
    /// Copies a run of revisions, skipping those that are disputed or have no readable copy. They are
    /// encrypted again with this store's keys. Adds the new files and their sizes to `copied`.
    pub(crate) fn copy_deltas(
        &self,
        from: &Catalog,
        run: DeltaId,
        host: &str,
        copied: &mut Vec<(DeltaId, u64)>,
    ) -> io::Result<()> {
        let (epoch, mut after) = (run.end.epoch, run.after);
        while after < run.end.revision {
            let conflict = from.first_conflict(epoch, after, run.end.revision);
            let until = conflict.as_ref().map_or(run.end.revision, |it| it.revision - 1);
            if let Some(conflict) = conflict.filter(|_| until == after) {
                after = conflict.last_shared();
                continue;
            }
            // Whether a delta continues this history is checked whenever a chain is read.
            let start = Position { revision: after, puts: 0 };
            let read =
                from.read_next(epoch, start, until, |store, id| store.load_delta(id).map(Some));
            let Ok(Some(delta)) = read.and_then(|it| it.between(after, until)) else {
                after = from.next_delta_start(epoch, after).unwrap_or(run.end.revision);
                continue;
            };
            if self.is_local() {
                require_free_space(&*self.disk, self.dir(), delta.bytes())?;
            }
            let (id, bytes) = self.write_packed(&delta, host)?;
            copied.push((id, bytes));
            after = id.end.revision;
        }
        Ok(())
    }
}
