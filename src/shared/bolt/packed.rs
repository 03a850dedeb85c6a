//! Finds the database in a compressed file or an archive. Formats are recognised by content, never
//! by name, and may be nested, as in a `.tar.gz`.

use std::{
    cell::Cell,
    fmt,
    io::{self, BufReader, Read},
    path::Path,
};

use disk::{Cursor, Disk, DiskFile, Open};

use crate::format::{HEADER_BYTES, MAGIC};

/// Enough to recognise every format. tar's magic number has the highest offset.
const HEAD_BYTES: u64 = 512;
const NESTING_MAX: usize = 4;
const CHUNK_BYTES: usize = 1 << 20;
/// The library holds the name and attributes of a tar entry in memory.
const TAR_HEADER_BYTES_MAX: u64 = 1 << 20;

/// A format that a database can be packed in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packing {
    Gzip,
    Zstd,
    Zip,
    Tar,
    /// A recognised but unsupported format, with the name of the program that unpacks it.
    Other(&'static str),
}

/// Why no database was extracted.
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    /// The format needs another program.
    #[error(
        "the content is in {0} format, which is not supported. Unpack it with `{0} -d` and pass \
         the result"
    )]
    Unsupported(&'static str),
    /// The file contains no database.
    #[error(
        "the {0} file contains no etcd snapshot. Pass a file created by `etcdctl snapshot save`"
    )]
    NoDatabase(Packing),
    /// The archive contains several databases, so the operator must choose.
    #[error(
        "the archive contains several snapshots, such as {0:?} and {1:?}. Extract one and pass \
         that file"
    )]
    Several(String, String),
    /// The archive contains a WAL, so the database alone would lack the last writes.
    #[error(
        "the archive contains a data directory with a WAL ({0:?}). Extract it and pass the \
         directory"
    )]
    DataDirectory(String),
    /// The database is larger than the limit.
    #[error("the unpacked snapshot does not fit in the {0} bytes available. Free some disk space")]
    TooLarge(u64),
    /// The file is damaged, encrypted or unreadable, or the result cannot be written.
    #[error("cannot unpack the {0} file: {1}")]
    Unpack(Packing, io::Error),
}

impl Packing {
    /// Detects the outermost format of a file. Returns `None` for a plain database or unknown
    /// content.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn of(disk: &dyn Disk, path: &Path) -> io::Result<Option<Self>> {
        Ok(Self::detect(&head(&mut Cursor::new(disk.open(path, Open::Read)?))?))
    }

    fn detect(head: &[u8]) -> Option<Self> {
        Some(match head {
            _ if is_database(head) => return None,
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second form is a skippable frame, with which pzstd starts.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [b'P', b'K', 3, 4, ..] => Self::Zip,
            _ if head.get(257..262) == Some(b"ustar") => Self::Tar,
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Self::Other("xz"),
            [b'B', b'Z', b'h', ..] => Self::Other("bzip2"),
            [0x04, 0x22, 0x4d, 0x18, ..] => Self::Other("lz4"),
            _ if head.starts_with(b"age-encryption.org/") => Self::Other("age"),
            _ => return None,
        })
    }

    /// Writes the one database in `from` to the new file `to`, if it has at most `bytes_max` bytes.
    ///
    /// # Errors
    /// See [`ExtractError`]. No file is left at `to`.
    pub fn extract(
        self,
        disk: &dyn Disk,
        from: &Path,
        to: &Path,
        bytes_max: u64,
    ) -> Result<(), ExtractError> {
        let failed = |error| ExtractError::Unpack(self, error);
        let mut input = Cursor::new(disk.open(from, Open::Read).map_err(failed)?);
        let output = disk.open(to, Open::CreateNew).map_err(failed)?;
        let mut search = Search { outer: self, output, bytes_max, found: None, unsupported: None };
        let searched = match self {
            Self::Zip => search.zip(input),
            _ => search.stream(&mut input, "", NESTING_MAX),
        };
        let extracted = searched.and_then(|()| match (&search.found, search.unsupported) {
            (Some(_), _) => search.output.sync().map_err(failed),
            (None, Some(program)) => Err(ExtractError::Unsupported(program)),
            (None, None) => Err(ExtractError::NoDatabase(self)),
        });
        drop(search);
        extracted.inspect_err(|_| disk.remove_file(to).unwrap_or_default())
    }
}

impl fmt::Display for Packing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::Zip => "zip",
            Self::Tar => "tar",
            Self::Other(name) => name,
        })
    }
}

/// A walk through all entries of a packed file.
struct Search {
    outer: Packing,
    output: Box<dyn DiskFile>,
    bytes_max: u64,
    /// The name of the entry that was written.
    found: Option<String>,
    /// The program needed for an entry in an unsupported format.
    unsupported: Option<&'static str>,
}

impl Search {
    /// Searches a zip archive. Entry sizes may be only in its index, which needs seeking, so zip is
    /// supported only as the outermost format.
    fn zip(&mut self, input: Cursor) -> Result<(), ExtractError> {
        let failed =
            |error: zip::result::ZipError| ExtractError::Unpack(Packing::Zip, error.into());
        let mut archive = zip::ZipArchive::new(BufReader::new(input)).map_err(failed)?;
        for index in 0..archive.len() {
            let mut entry = archive.by_index(index).map_err(failed)?;
            let name = String::from_utf8_lossy(entry.name_raw()).into_owned();
            self.stream(&mut entry, &name, NESTING_MAX)?;
        }
        Ok(())
    }

    /// Searches a stream. Always reads to the end, where gzip, zstd and zip verify their checksums.
    fn stream(
        &mut self,
        input: &mut dyn Read,
        name: &str,
        depth: usize,
    ) -> Result<(), ExtractError> {
        let outer = self.outer;
        let failed = |error| ExtractError::Unpack(outer, error);
        if Path::new(name).extension().is_some_and(|extension| extension == "wal") {
            return Err(ExtractError::DataDirectory(name.to_owned()));
        }
        let head = head(input).map_err(failed)?;
        let mut input = head.as_slice().chain(input);
        match Packing::detect(&head).filter(|_| depth > 0) {
            Some(Packing::Gzip) => {
                self.stream(&mut flate2::read::MultiGzDecoder::new(&mut input), name, depth - 1)?;
            }
            Some(Packing::Zstd) => {
                self.stream(&mut zstd::Decoder::new(&mut input).map_err(failed)?, name, depth - 1)?;
            }
            Some(Packing::Tar) => self.tar(&mut input, depth - 1)?,
            Some(Packing::Other(program)) => self.unsupported = Some(program),
            None if is_database(&head) => self.write(&mut input, name)?,
            Some(Packing::Zip) | None => {}
        }
        io::copy(&mut input, &mut io::sink()).map(drop).map_err(failed)
    }

    fn tar(&mut self, input: &mut dyn Read, depth: usize) -> Result<(), ExtractError> {
        let outer = self.outer;
        let failed = |error| ExtractError::Unpack(outer, error);
        let allowed = Cell::new(TAR_HEADER_BYTES_MAX);
        let mut archive = tar::Archive::new(TarInput { input, allowed: &allowed });
        for entry in archive.entries().map_err(failed)? {
            let mut entry = entry.map_err(failed)?;
            let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            allowed.set(u64::MAX);
            self.stream(&mut entry, &name, depth)?;
            allowed.set(TAR_HEADER_BYTES_MAX);
        }
        Ok(())
    }

    fn write(&mut self, input: &mut dyn Read, name: &str) -> Result<(), ExtractError> {
        if let Some(first) = self.found.replace(name.to_owned()) {
            return Err(ExtractError::Several(first, name.to_owned()));
        }
        let failed = |error| ExtractError::Unpack(self.outer, error);
        let (mut chunk, mut written) = (Vec::with_capacity(CHUNK_BYTES), 0);
        loop {
            chunk.clear();
            let count =
                input.take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map_err(failed)? as u64;
            if count == 0 {
                return Ok(());
            }
            if written + count > self.bytes_max {
                return Err(ExtractError::TooLarge(self.bytes_max));
            }
            self.output.write_at(&chunk, written).map_err(failed)?;
            written += count;
        }
    }
}

fn head(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

fn is_database(head: &[u8]) -> bool {
    head.get(HEADER_BYTES..).is_some_and(|meta| meta.starts_with(&MAGIC.to_le_bytes()))
}

/// A tar stream that fails once `allowed` bytes have been read.
struct TarInput<'a> {
    input: &'a mut dyn Read,
    allowed: &'a Cell<u64>,
}

impl Read for TarInput<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowed.get() == 0 {
            return Err(io::Error::other(
                "the name and attributes of a tar entry exceed 1 MiB. Extract the snapshot and pass that file",
            ));
        }
        let count = self.input.take(self.allowed.get()).read(buffer)?;
        self.allowed.set(self.allowed.get() - count as u64);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use disk::sim::SimDisk;

    use super::*;

    const SNAPSHOT: &[u8] = include_bytes!("testdata/etcd-3.5.1.snapshot");

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn tar(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, *content).unwrap();
        }
        archive.into_inner().unwrap()
    }

    /// Written as a stream, like the archives of k3s: the sizes follow the entries.
    fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = zip::ZipWriter::new_stream(Vec::new());
        for (name, content) in entries {
            archive.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
            archive.write_all(content).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    #[expect(clippy::unwrap_in_result, reason = "the result is that of the extraction alone")]
    fn extracted(packed: &[u8], bytes_max: u64) -> Result<Vec<u8>, String> {
        let (disk, from, to) = (SimDisk::new(), Path::new("/from"), Path::new("/to"));
        disk::replace(&disk, from, packed).unwrap();
        let packing = Packing::of(&disk, from).unwrap().expect("a known format");
        let extracted = packing.extract(&disk, from, to, bytes_max);
        assert_eq!(disk.exists(to).unwrap(), extracted.is_ok());
        extracted.map(|()| disk::read(&disk, to).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_snapshot_is_found_in_every_format_and_among_other_files() {
        let entries = [("README", &b"notes"[..]), ("backup/etcd", SNAPSHOT), ("empty", b"")];
        let (front, back) = SNAPSHOT.split_at(100);
        let all = [
            gzip(SNAPSHOT),
            [gzip(front), gzip(back)].concat(),
            zstd::encode_all(SNAPSHOT, 1).unwrap(),
            zip(&entries),
            tar(&entries),
            gzip(&tar(&entries)),
            zip(&[("etcd.db.gz", &gzip(SNAPSHOT))]),
        ];
        for (number, packed) in all.iter().enumerate() {
            assert!(extracted(packed, u64::MAX).unwrap() == SNAPSHOT, "format {number}");
        }
        assert_eq!(Packing::detect(SNAPSHOT), None);
    }

    #[test]
    fn a_file_without_exactly_one_intact_snapshot_is_refused_with_the_reason() {
        let packed = gzip(&tar(&[("a", SNAPSHOT)]));
        let mut wrong_checksum = packed.clone();
        wrong_checksum[packed.len() - 6] ^= 1;
        for (packed, reason) in [
            (packed[..packed.len() / 2].to_vec(), "cannot unpack the gzip file"),
            (wrong_checksum, "cannot unpack the gzip file"),
            (tar(&[(&"n".repeat(2 << 20), SNAPSHOT)]), "exceed 1 MiB"),
            (gzip(b"text"), "contains no etcd snapshot"),
            (zip(&[("a", SNAPSHOT), ("b", SNAPSHOT)]), "\"a\" and \"b\""),
            (tar(&[("member/snap/db", SNAPSHOT), ("member/wal/0.wal", b"")]), "data directory"),
            (b"\xfd7zXZ\0".to_vec(), "`xz -d`"),
        ] {
            let error = extracted(&packed, u64::MAX).unwrap_err();
            assert!(error.contains(reason), "{reason}: {error}");
        }
        assert!(extracted(&packed, 1000).unwrap_err().contains("does not fit"));
    }
}
