//! Uploads one backup's snapshot in parts and reads it back. A checkpoint file records the uploaded
//! parts, so that the upload resumes after a restart.

use std::{
    io::{self, ErrorKind, Sink, Write},
    path::{Path, PathBuf},
};

use bucket::{Bucket, PART_BYTES, Refusal};
use serde::{Deserialize, Serialize};

use super::source::Source;
use crate::{
    manifest::Manifest,
    packing::Hashed,
    store::{NOT_READ_BACK, Store, if_found},
};

/// An upload starts over after this many consecutive failures, because stores report a dropped
/// upload in many different ways. An outage does not count.
const FAILURES_MAX: u32 = 5;

/// A multipart upload in progress. See docs/on-disk.md.
#[derive(Debug, Serialize, Deserialize)]
struct Checkpoint {
    schema: u32,
    key: String,
    /// The checksum of the stored file. Each directory's copy of an encrypted backup has different
    /// bytes.
    sha256: String,
    upload: String,
    parts: Vec<String>,
}

#[derive(Debug)]
enum Phase {
    New,
    Sending(Checkpoint),
    ReadingBack(Hashed<Sink>),
    Done,
    Abandoned,
}

#[derive(Debug)]
pub(super) struct Upload {
    manifest: Manifest,
    to: Store,
    bucket: Bucket,
    key: String,
    checkpoint: PathBuf,
    phase: Phase,
    failures: u32,
    /// Whether the object is that of an earlier upload, which may have come from another host.
    is_adopted: bool,
}

impl Upload {
    /// An upload in the checkpoint is resumed if it is of the same file, and aborted otherwise. The
    /// source is checked first, because a write-once store would keep a damaged object.
    pub(super) fn start(source: &Source, to: &Store, checkpoint: &Path) -> io::Result<Self> {
        let (manifest, bucket) =
            (source.manifest.clone(), to.bucket().ok_or(ErrorKind::Unsupported)?.clone());
        let mut stored = Hashed::new(io::sink());
        while stored.bytes < manifest.stored.bytes {
            stored.write_all(&source.read(stored.bytes, PART_BYTES)?)?;
        }
        source.require(&stored.content())?;
        // Without a readable checkpoint, the upload starts over.
        let noted = disk::read_checked(&*to.disk, checkpoint).ok().flatten();
        let noted = noted.and_then(|content| serde_json::from_slice::<Checkpoint>(&content).ok());
        let (key, to, checkpoint) =
            (bucket.key(&manifest.file_name()), to.clone(), checkpoint.to_owned());
        let mut new = Self {
            manifest,
            to,
            bucket,
            key,
            checkpoint,
            phase: Phase::New,
            failures: 0,
            is_adopted: false,
        };
        match noted {
            Some(it) if (&it.key, &it.sha256) == (&new.key, &new.manifest.stored.sha256) => {
                new.phase = Phase::Sending(it);
            }
            Some(other) => new.abort(&other)?,
            None => {}
        }
        Ok(new)
    }

    /// The manifest of the object, whose bytes differ from the source's if it was adopted.
    pub(super) const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Whether the upload is complete and has been read back.
    pub(super) const fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// A later backup must not wait for one whose first request keeps failing.
    pub(super) const fn is_abandoned(&self) -> bool {
        matches!(self.phase, Phase::Abandoned)
            || matches!(self.phase, Phase::New) && self.failures > 1
    }

    /// What it is doing, and how many bytes of that are done.
    pub(super) fn progress(&self) -> (&'static str, u64) {
        let total = self.manifest.stored.bytes;
        match &self.phase {
            Phase::New | Phase::Abandoned => ("sent", 0),
            Phase::Sending(started) => ("sent", total.min(started.parts.len() as u64 * PART_BYTES)),
            Phase::ReadingBack(read) => ("read back", read.bytes),
            Phase::Done => ("read back", total),
        }
    }

    /// Sends or reads back one part. Returns the bytes transferred.
    pub(super) fn step(&mut self, source: &Source) -> io::Result<u64> {
        if self.is_superseded()? {
            return self.abandon().map(|()| 0);
        }
        let done = self.try_step(source).or_else(|error| self.adopt(error).map(|()| 0));
        let is_outage =
            || self.to.find(self.manifest.id).is_err_and(|it| Refusal::of(&it).is_none());
        self.failures = match &done {
            Ok(_) => 0,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
                FAILURES_MAX
            }
            Err(_) => self.failures + u32::from(!is_outage()),
        };
        if self.failures >= FAILURES_MAX {
            self.abandon()?;
        }
        done
    }

    pub(super) fn abandon(&mut self) -> io::Result<()> {
        match std::mem::replace(&mut self.phase, Phase::Abandoned) {
            Phase::Sending(started) => self.abort(&started),
            _ => Ok(()),
        }
    }

    /// Continues with the object of an interrupted upload if the store refuses to replace it.
    /// Otherwise returns the error.
    fn adopt(&mut self, error: io::Error) -> io::Result<()> {
        let may_exist = Refusal::of(&error) == Some(Refusal::Denied)
            && matches!(self.phase, Phase::New | Phase::Sending(_))
            && matches!(self.to.find(self.manifest.id), Ok(None));
        let Some(Ok(bytes)) = may_exist.then(|| self.bucket.objects().size(&self.key)) else {
            return Err(error);
        };
        (self.manifest.stored.bytes, self.is_adopted) = (bytes, true);
        match std::mem::replace(&mut self.phase, Phase::ReadingBack(Hashed::new(io::sink()))) {
            Phase::Sending(started) => self.abort(&started),
            _ => Ok(()),
        }
    }

    /// Whether the next step would replace a backup that another host has published meanwhile. That
    /// host's manifest may describe different bytes.
    fn is_superseded(&self) -> io::Result<bool> {
        let replaces = match &self.phase {
            Phase::New => true,
            Phase::Sending(it) => it.parts.len() as u64 * PART_BYTES >= self.manifest.stored.bytes,
            _ => false,
        };
        if !replaces {
            return Ok(false);
        }
        match self.to.find(self.manifest.id) {
            Err(error) if Refusal::of(&error).is_some() => Ok(false),
            found => Ok(found?.is_some_and(|it| it.whole().is_some())),
        }
    }

    fn try_step(&mut self, source: &Source) -> io::Result<u64> {
        let (objects, key, total) = (self.bucket.objects(), &self.key, self.manifest.stored.bytes);
        let part_at = |at: u64| at..total.min(at + PART_BYTES);
        let read = |at: u64| source.read(at, PART_BYTES);
        match &mut self.phase {
            Phase::New if total <= PART_BYTES => {
                objects.put(key, read(0)?)?;
                self.phase = Phase::ReadingBack(Hashed::new(io::sink()));
                return Ok(total);
            }
            Phase::New => {
                let (upload, sha256) =
                    (objects.begin_upload(key)?, self.manifest.stored.sha256.clone());
                let (key, parts) = (key.clone(), Vec::new());
                self.phase = Phase::Sending(Checkpoint { schema: 1, key, sha256, upload, parts });
            }
            Phase::Sending(started) if (started.parts.len() as u64) * PART_BYTES < total => {
                let part = read(started.parts.len() as u64 * PART_BYTES)?;
                let bytes = part.len() as u64;
                started.parts.push(objects.put_part(
                    key,
                    &started.upload,
                    started.parts.len(),
                    part,
                )?);
                // A full local disk must not block the upload.
                let noted = serde_json::to_vec(started)?;
                disk::replace_checked(&*self.to.disk, &self.checkpoint, &noted).unwrap_or_default();
                return Ok(bytes);
            }
            Phase::Sending(started) => {
                objects.complete_upload(key, &started.upload, &started.parts)?;
                self.phase = Phase::ReadingBack(Hashed::new(io::sink()));
                if_found(self.to.disk.remove_file(&self.checkpoint))?;
            }
            Phase::ReadingBack(back) if back.bytes < total => {
                let part = objects.get(key, Some(part_at(back.bytes)))?;
                if part.is_empty() {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                back.write_all(&part)?;
                return Ok(part.len() as u64);
            }
            Phase::ReadingBack(back)
                if self.is_adopted && back.content() != self.manifest.stored =>
            {
                // Each copy is encrypted separately, so only the snapshots in them can be compared.
                self.manifest.stored = back.content();
                self.phase = Phase::Abandoned;
                self.to.check(&self.manifest)?;
                self.phase = Phase::Done;
                return Ok(total);
            }
            Phase::ReadingBack(back) => {
                if back.content() != self.manifest.stored || objects.size(key)? != total {
                    self.phase = Phase::Abandoned;
                    return Err(io::Error::other(format!("{}: {NOT_READ_BACK}", self.manifest.id)));
                }
                self.phase = Phase::Done;
            }
            Phase::Done | Phase::Abandoned => {}
        }
        Ok(0)
    }

    fn abort(&self, started: &Checkpoint) -> io::Result<()> {
        // The store may have dropped it already.
        self.bucket.objects().abort_upload(&started.key, &started.upload).unwrap_or_default();
        if_found(self.to.disk.remove_file(&self.checkpoint)).map(drop)
    }
}
