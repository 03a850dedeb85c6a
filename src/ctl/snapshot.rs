//! `snapshot`, and the download behind `snapshot save`.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::Subcommand;
use disk::{Disk, RealDisk};
use sha2::{Digest, Sha256};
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
    let [endpoint] = context.endpoints().await? else {
        return Err(Failure::failed(
            "a snapshot comes from one member: pass exactly one endpoint in --endpoints",
        ));
    };
    let client = context.client_of(endpoint).await?;
    client.ready().await?;
    let unwritable =
        |error: io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let directory =
        path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    let mut interrupts = Interrupts::catch()?;
    let mut partial =
        tempfile::Builder::new().suffix(".part").tempfile_in(directory).map_err(unwritable)?;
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
