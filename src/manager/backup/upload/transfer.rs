//! Uploads one backup's snapshot in parts and reads it back. A checkpoint file records the uploaded
//! parts, so that the upload resumes after a restart.

use std::{
    io::{self, ErrorKind, Sink, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use base::shown_bytes;
use bucket::{Bucket, PART_BYTES, Refusal};
use bytes::Bytes;
use disk::DiskFile;
use serde::{Deserialize, Serialize};

use super::directories::Directories;
use crate::{
    manifest::Manifest,
    meter::Meter,
    packing::Hashed,
    snapshot::damaged,
    store::{NOT_READ_BACK, Store, if_found},
};

/// An upload starts over after this many consecutive failures, because stores report a dropped
/// upload in many different ways. An outage does not count: its steps fail before they get here.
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
pub(super) struct Transfer {
    manifest: Manifest,
    /// Kept open, so that a slow upload finishes even if the local file is pruned.
    file: Arc<dyn DiskFile>,
    from: Store,
    to: Store,
    bucket: Bucket,
    key: String,
    checkpoint: PathBuf,
    phase: Phase,
    failures: u32,
    /// Whether the object is that of an earlier upload, which may have come from another host.
    is_adopted: bool,
}

impl Transfer {
    /// Starts an upload. An upload in the checkpoint is resumed if it is of the same file, and
    /// aborted otherwise. Fails with `InvalidData` if the local file is damaged.
    pub(super) fn begin(
        directories: &mut Directories,
        from: &Store,
        to: &Store,
        manifest: Manifest,
        checkpoint: &Path,
    ) -> io::Result<Self> {
        let (name, bucket) = (manifest.file_name(), to.bucket().ok_or(ErrorKind::Unsupported)?);
        let (opened, key) = (manifest.clone(), bucket.key(&name));
        let (length, file) = directories.call(from, 0, move |from| {
            let file: Arc<dyn DiskFile> = from.open(&opened)?.into();
            Ok((file.len()?, file))
        })?;
        let mut stored = Hashed::new(io::sink());
        while stored.bytes < length {
            let part = read_part(directories, from, file.clone(), stored.bytes, length)?;
            stored.write_all(&part)?;
        }
        if stored.content() != manifest.stored {
            return Err(damaged(format!(
                "{} is damaged: the file's checksum does not match its manifest",
                manifest.id
            )));
        }
        // Without a readable checkpoint, the upload starts over.
        let noted = disk::read_checked(&*to.disk, checkpoint).ok().flatten();
        let noted = noted.and_then(|content| serde_json::from_slice::<Checkpoint>(&content).ok());
        let (bucket, checkpoint) = (bucket.clone(), checkpoint.to_owned());
        let (from, to) = (from.clone(), to.clone());
        let mut new = Self {
            manifest,
            file,
            from,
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

    pub(super) const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Whether the upload is complete and has been read back.
    pub(super) const fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// Whether its first request has failed repeatedly.
    pub(super) const fn cannot_start(&self) -> bool {
        matches!(self.phase, Phase::New) && self.failures > 1
    }

    pub(super) const fn is_abandoned(&self) -> bool {
        matches!(self.phase, Phase::Abandoned)
    }

    pub(super) fn progress(&self, meter: &Meter) -> String {
        let total = self.manifest.stored.bytes;
        let (bytes, what) = match &self.phase {
            Phase::New | Phase::Abandoned => (0, "sent"),
            Phase::Sending(started) => (total.min(started.parts.len() as u64 * PART_BYTES), "sent"),
            Phase::ReadingBack(read) => (read.bytes, "read back"),
            Phase::Done => (total, "read back"),
        };
        progress(&self.manifest, bytes, what, meter)
    }

    /// Sends or reads back one part. Returns the bytes transferred.
    pub(super) fn step(&mut self, directories: &mut Directories) -> io::Result<u64> {
        if self.is_superseded()? {
            if let Phase::Sending(started) = std::mem::replace(&mut self.phase, Phase::Abandoned) {
                self.abort(&started)?;
            }
            return Ok(0);
        }
        let done = self.try_step(directories).or_else(|error| self.adopt(error).map(|()| 0));
        if done.is_err() && directories.is_hung(&self.from) {
            // The checkpoint stays, so that an identical copy in another directory resumes the upload.
            self.phase = Phase::Abandoned;
        }
        self.failures = match &done {
            Ok(_) => 0,
            Err(error) if error.kind() == ErrorKind::NotFound => FAILURES_MAX,
            Err(_) => self.failures + 1,
        };
        if self.failures >= FAILURES_MAX
            && let Phase::Sending(started) = std::mem::replace(&mut self.phase, Phase::Abandoned)
        {
            self.abort(&started)?;
        }
        done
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

    fn try_step(&mut self, directories: &mut Directories) -> io::Result<u64> {
        let (objects, key, total) = (self.bucket.objects(), &self.key, self.manifest.stored.bytes);
        let part_at = |at: u64| at..total.min(at + PART_BYTES);
        let mut read = |at: u64| read_part(directories, &self.from, self.file.clone(), at, total);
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

pub(super) fn progress(
    manifest: &Manifest,
    bytes: u64,
    what: &'static str,
    meter: &Meter,
) -> String {
    let (id, total) = (manifest.id, manifest.stored.bytes);
    meter.set(what, bytes, total);
    let detail = meter.describe().unwrap_or_else(|| format!("{what}: {}", shown_bytes(total)));
    format!("{id}: {detail}")
}

/// Reads the part at offset `at` of a file in `dir` that has `total` bytes.
fn read_part(
    directories: &mut Directories,
    dir: &Store,
    file: Arc<dyn DiskFile>,
    at: u64,
    total: u64,
) -> io::Result<Bytes> {
    let bytes = PART_BYTES.min(total - at);
    directories.call(dir, bytes, move |_| {
        let mut part = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
        if file.read_at(&mut part, at)? < part.len() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(part.into())
    })
}
