//! `snapshot`, and the download behind `snapshot save`.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use disk::{Disk, RealDisk};
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;
use tonic::Status;
use wire::etcdserverpb::{SnapshotRequest, SnapshotResponse};

use crate::{
    connection::Client,
    console::{self, Interrupts},
    context::Context,
    failure::{BAD_ARGUMENTS, Failure, INTERRUPTED},
    offline::{self, Restore},
    rpc::{self, Rpc},
};

const CHECKSUM_BYTES: usize = 32;
const PARTIAL: &str = ".part";
const RANDOM_BYTES: usize = 6;

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Download one member's database, and verify its checksum
    Save {
        /// The file to create or replace
        file: PathBuf,
    },
    /// Print the hash, revision, number of rows and size of a snapshot
    Status {
        /// A snapshot, or the data directory of a stopped member
        source: PathBuf,
    },
    /// Create the data directory for one member of a new cluster
    Restore(Box<Restore>),
}

impl Snapshot {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Save { file } => {
                let version =
                    Box::pin(save(file, context)).await.map_err(|failure| {
                        match failure.status {
                            BAD_ARGUMENTS => failure,
                            _ => failure.with_status(INTERRUPTED),
                        }
                    })?;
                console::line(format_args!("Snapshot saved at {}", file.display()))?;
                if !version.is_empty() {
                    console::line(format_args!("Server version {version}"))?;
                }
                Ok(())
            }
            Self::Status { source } => {
                context.printer.print(&offline::status(source, context.environment).await?)
            }
            Self::Restore(restore) => restore.run(context.environment).await,
        }
    }
}

/// Returns the storage version, which etcd reports from 3.6 on. `path` changes only on success.
async fn save(path: &Path, context: &Context<'_>) -> Result<String, Failure> {
    let endpoints = context.endpoints().await?;
    let [endpoint] = endpoints else {
        return Err(Failure::failed(format!(
            "a snapshot comes from one member: pass exactly one of {} in --endpoints",
            endpoints.join(", ")
        )));
    };
    let unwritable =
        |error: io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let directory =
        path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    // The rename would replace a pipe or a device, or the link /dev/stdout.
    let is_special =
        directory == Path::new("/dev") || path.metadata().is_ok_and(|it| !it.is_file());
    let Some(name) = path.file_name().filter(|_| !is_special) else {
        return Err(unwritable(io::Error::other("it is not a regular file. Pass a file's name")));
    };
    let client = context.client_of(endpoint).await?;
    client.ready().await?;
    let mut interrupts = Interrupts::catch()?;
    let mut partial = partial_file(directory, name).map_err(unwritable)?;
    let transfer =
        client.within(context.explicit_timeout(), download(&client, partial.as_file_mut()));
    let version = tokio::select! {
        result = transfer => result?.map_err(unwritable)?,
        () = interrupts.next() => return Err(Failure::failed("interrupted; no snapshot was saved")),
    };
    partial.as_file().sync_all().map_err(unwritable)?;
    partial.persist(path).map_err(|error| unwritable(error.error))?;
    RealDisk.sync_dir(directory).map_err(unwritable)?;
    Ok(version)
}

/// Creates and locks `NAME.RANDOM.part`. Such files that are not locked were left by a killed
/// process, and are removed.
fn partial_file(directory: &Path, name: &OsStr) -> io::Result<NamedTempFile> {
    let prefix = [name.as_bytes(), b"."].concat();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let found = entry.file_name();
        let rest = found.as_bytes().strip_prefix(prefix.as_slice());
        let random = rest.and_then(|rest| rest.strip_suffix(PARTIAL.as_bytes()));
        if random
            .is_some_and(|it| it.len() == RANDOM_BYTES && it.iter().all(u8::is_ascii_alphanumeric))
            && entry.metadata().is_ok_and(|it| it.is_file())
            && File::open(entry.path()).is_ok_and(|file| file.try_lock_shared().is_ok())
        {
            drop(fs::remove_file(entry.path()));
        }
    }
    let partial = tempfile::Builder::new()
        .prefix(OsStr::from_bytes(&prefix))
        .rand_bytes(RANDOM_BYTES)
        .suffix(PARTIAL)
        .tempfile_in(directory)?;
    // A file system without locks can still hold the snapshot.
    drop(partial.as_file().try_lock());
    Ok(partial)
}

/// The inner error is that of the file.
async fn download(client: &Client, file: &mut impl Write) -> Result<io::Result<String>, Status> {
    let mut stream =
        client.download(SnapshotRequest::METHOD.path, rpc::encode(&SnapshotRequest {})).await?;
    let bar =
        console::progress("{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left", 0);
    let (mut checksum, mut version) = (Checksum::default(), String::new());
    while let Some(part) = stream.next::<SnapshotResponse>().await? {
        if let Err(error) = file.write_all(&part.blob) {
            return Ok(Err(error));
        }
        checksum.add(&part.blob);
        bar.inc(part.blob.len() as u64);
        bar.set_length(bar.position().saturating_add(part.remaining_bytes));
        if version.is_empty() {
            version = part.version;
        }
    }
    if !checksum.matches() {
        return Err(Status::data_loss("the snapshot does not match its checksum; try again"));
    }
    Ok(Ok(version))
}

/// Checks that a stream ends with the SHA-256 of everything before that.
#[derive(Default)]
struct Checksum {
    hasher: Sha256,
    /// The last bytes, which are not hashed yet.
    tail: Vec<u8>,
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        let content = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hasher.update(&self.tail[..content]);
        self.tail.drain(..content);
    }

    fn matches(self) -> bool {
        self.hasher.finalize()[..] == self.tail[..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_partial_files_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, name) = (directory.path(), OsStr::new("s.db"));
        let running = partial_file(directory, name).unwrap();
        let others = ["s.db", "s.db.part", "t.db.abcdef.part"].map(|it| directory.join(it));
        for other in &others {
            File::create(other).unwrap();
        }
        let (file, abandoned) = partial_file(directory, name).unwrap().keep().unwrap();
        drop(file);
        partial_file(directory, name).unwrap();
        assert!(!abandoned.exists());
        assert!(running.path().exists() && others.iter().all(|other| other.exists()));
    }

    #[test]
    fn a_damaged_or_truncated_stream_fails_the_checksum() {
        let is_valid = |stream: &[u8]| {
            let mut checksum = Checksum::default();
            stream.chunks(7).for_each(|chunk| checksum.add(chunk));
            checksum.matches()
        };
        let mut stream = [&[5_u8; 100][..], &Sha256::digest([5_u8; 100])[..]].concat();
        assert!(is_valid(&stream));
        assert!(!is_valid(&stream[..131]) && !is_valid(&[]));
        stream[3] = 6;
        assert!(!is_valid(&stream));
    }
}
