//! File access by name, for directories, object stores and stores read through an agent.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
};

use bucket::Refusal;
use bytes::Bytes;
use disk::{Cursor, Open};

use super::{CHUNK_BYTES, Store, names::id_of, remote::Download};
use crate::delta::DeltaId;

pub(crate) const NOT_READ_BACK: &str = "the data read back differs from the data written";

impl Store {
    /// The local directory, for operations that object stores do not support.
    pub(super) fn on_disk(&self) -> io::Result<&Path> {
        if self.is_local() {
            return Ok(&self.dir);
        }
        Err(io::Error::new(ErrorKind::Unsupported, "it is not a local directory"))
    }

    pub(super) fn path(&self, name: &str) -> io::Result<PathBuf> {
        Ok(self.on_disk()?.join(name))
    }

    /// All files, with their lengths.
    pub(crate) fn files(&self) -> io::Result<BTreeMap<String, u64>> {
        if let Some(bucket) = &self.bucket {
            return Ok(bucket.list()?.objects);
        }
        if let Some(remote) = &self.remote {
            return remote.list_deltas();
        }
        let items = if_found(self.disk.list(&self.dir))?.unwrap_or_default();
        Ok(items.into_iter().filter(|item| !item.is_dir).map(|it| (it.name, it.len)).collect())
    }

    /// The names in a subdirectory, which need not exist.
    pub(crate) fn names_below(&self, dir: &str) -> io::Result<Vec<String>> {
        if let Some(bucket) = &self.bucket {
            return Ok(bucket.join(dir).list()?.objects.into_keys().collect());
        }
        let items = if_found(self.disk.list(&self.dir.join(dir)))?;
        Ok(items.into_iter().flatten().map(|it| it.name).collect())
    }

    /// The error for the first backup file or delta in a local directory that this user may not open.
    #[must_use]
    pub fn access_denial(&self) -> Option<io::Error> {
        let dir = self.on_disk().ok()?;
        let names = self.files().ok()?.into_keys();
        let mut own = names.filter(|it| id_of(it).is_some() || it.parse::<DeltaId>().is_ok());
        own.find_map(|name| {
            let error = self.disk.open(&dir.join(&name), Open::Read).err()?;
            let is_denied = error.kind() == ErrorKind::PermissionDenied;
            is_denied.then(|| io::Error::new(error.kind(), format!("{name}: {error}")))
        })
    }

    /// Reads the size of a file directly, because a listing may be stale.
    pub(crate) fn file_size(&self, name: &str) -> io::Result<Option<u64>> {
        if_found(match &self.bucket {
            Some(bucket) => bucket.objects().size(&bucket.key(name)),
            None => self.disk.open(&self.path(name)?, Open::Read).and_then(|file| file.len()),
        })
    }

    pub(super) fn read_file(&self, name: &str) -> io::Result<Vec<u8>> {
        if self.downloads.is_some() {
            read_all(self.reader(name)?)
        } else {
            self.read_directly(name)
        }
    }

    /// Like [`Self::read_file`], for a document.
    pub(super) fn read_small_file(&self, name: &str) -> io::Result<Vec<u8>> {
        // A stream would take a second request, and the bucket limits a response itself.
        if self.bucket.is_some() && self.downloads.is_none() {
            return self.read_directly(name);
        }
        disk::read_limited(self.reader(name)?, disk::SMALL_BYTES_MAX)
    }

    pub(super) fn read_directly(&self, name: &str) -> io::Result<Vec<u8>> {
        if self.remote.is_some() {
            return read_all(self.direct_reader(name)?);
        }
        match &self.bucket {
            Some(bucket) => bucket.objects().get(&bucket.key(name), None).map(Vec::from),
            None => disk::read(&*self.disk, &self.path(name)?),
        }
    }

    /// Opens a file of any size for streaming.
    pub(crate) fn reader(&self, name: &str) -> io::Result<Box<dyn Read>> {
        self.downloads.as_ref().map_or_else(|| self.direct_reader(name), |it| it.open(self, name))
    }

    pub(super) fn direct_reader(&self, name: &str) -> io::Result<Box<dyn Read>> {
        if let Some(remote) = &self.remote {
            return Ok(Box::new(Download::open(remote.clone(), name)?));
        }
        Ok(match &self.bucket {
            Some(bucket) => Box::new(bucket.reader(name)?),
            None => Box::new(Cursor::new(self.disk.open(&self.path(name)?, Open::Read)?)),
        })
    }

    /// A piece of a snapshot or delta: up to `length` bytes, and up to [`CHUNK_BYTES`]. An agent of
    /// release 1.3 ignores `length`.
    ///
    /// # Errors
    /// `InvalidInput` for any other name.
    pub fn read_chunk(&self, name: &str, offset: u64, length: usize) -> io::Result<Bytes> {
        if name.contains('/') || id_of(name).is_none() && name.parse::<DeltaId>().is_err() {
            let text = format!("{name:?} is not the name of a backup file");
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        }
        if let Some(remote) = &self.remote {
            return remote.read(name, offset, length);
        }
        let size = self.file_size(name)?.ok_or(ErrorKind::NotFound)?;
        let left = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let length = left.min(length).min(CHUNK_BYTES);
        match &self.bucket {
            _ if length == 0 => Ok(Bytes::new()),
            Some(bucket) => {
                bucket.objects().get(&bucket.key(name), Some(offset..offset + length as u64))
            }
            None => {
                let file = self.disk.open(&self.path(name)?, Open::Read)?;
                let mut chunk = vec![0; length];
                Cursor { file, offset }.read_exact(&mut chunk)?;
                Ok(chunk.into())
            }
        }
    }

    /// Writes a file atomically. An object is read back and compared.
    pub(super) fn replace_file(&self, name: &str, content: Vec<u8>) -> io::Result<()> {
        let Some(bucket) = &self.bucket else {
            return disk::replace(&*self.disk, &self.path(name)?, &content);
        };
        let content = Bytes::from(content);
        bucket.objects().put(&bucket.key(name), content.clone())?;
        if self.read_file(name)? != content {
            self.remove_file(name)?;
            return Err(io::Error::other(format!("{name}: {NOT_READ_BACK}")));
        }
        Ok(())
    }

    /// Writes a file that may be in a subdirectory, without reading it back. `draft` is its temporary
    /// name in a directory.
    pub(crate) fn put_file(&self, name: &str, content: Vec<u8>, draft: &str) -> io::Result<()> {
        if let Some(bucket) = &self.bucket {
            return bucket.objects().put(&bucket.key(name), content.into());
        }
        let draft = self.path(draft)?;
        let file = self.disk.open(&draft, Open::Create)?;
        let written = file.set_len(0).and_then(|()| file.write_at(&content, 0));
        written.and_then(|()| file.sync()).inspect_err(|_| drop(self.disk.remove_file(&draft)))?;
        drop(file);
        name.split_once('/').map_or(Ok(()), |(dir, _)| self.create_below(dir))?;
        self.disk.rename(&draft, &self.path(name)?)
    }

    /// Removes a file whose content must not be used. Where deletion is denied, it is emptied instead.
    pub(crate) fn invalidate_file(&self, name: &str) -> io::Result<()> {
        match self.remove_file(name) {
            Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => {
                self.replace_file(name, Vec::new())
            }
            removed => removed,
        }
    }

    /// Deletes a file. A missing file is not an error, because several hosts may share the store.
    pub(crate) fn remove_file(&self, name: &str) -> io::Result<()> {
        let removed = match &self.bucket {
            Some(bucket) => bucket.objects().delete(&bucket.key(name)),
            None => self.disk.remove_file(&self.path(name)?),
        };
        if_found(removed).map(drop)
    }
}

fn read_all(mut from: impl Read) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    from.read_to_end(&mut content)?;
    Ok(content)
}

pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
