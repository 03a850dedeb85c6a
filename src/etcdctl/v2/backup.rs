//! `backup`: copies a member's newest snapshot and the log after it, without the old cluster's
//! identity and membership. Stock etcd starts from the copy with `--force-new-cluster`.

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::ErrorChain;
use bolt::{BoltError, Reader, Writer};
use bytes::Bytes;
use clap::Args;
use disk::{Disk, RealDisk};
use prost::Message;
use wal::{Replay, Wal, WalConfig, WalError, snap::SnapDir};
use wire::{
    raftpb::{Entry, EntryType, Snapshot},
    v2pb, walpb,
};

use crate::{console, context::Environment, failure::Failure, offline};

const MEMBERSHIP_BUCKETS: [&[u8]; 3] = [b"cluster", b"members", b"members_removed"];

#[derive(Debug, Args)]
pub(super) struct Backup {
    /// The member's data directory
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Its WAL directory, if that is not inside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// The directory to create
    #[arg(long, value_name = "DIR")]
    backup_dir: PathBuf,
    /// The WAL directory to create, if that is not inside the backup
    #[arg(long, value_name = "DIR")]
    backup_wal_dir: Option<PathBuf>,
    /// Include the v3 keys, which are otherwise LEFT OUT; the member must be stopped
    #[arg(long)]
    with_v3: bool,
}

fn failed(error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::failed(ErrorChain(error).to_string())
}

impl Backup {
    pub(super) async fn run(&self, environment: &Environment) -> Result<(), Failure> {
        let (source, target) = (self.data_dir.join("member"), self.backup_dir.join("member"));
        if target.exists() {
            return Err(Failure::failed(format!(
                "{} exists. Choose a new --backup-dir",
                target.display()
            )));
        }
        let source_wal = self.wal_dir.clone().unwrap_or_else(|| source.join("wal"));
        let image = if self.with_v3 && offline::is_of_node(&self.data_dir) {
            Some(offline::Image::of(&self.data_dir, Some(&source_wal), environment).await?)
        } else {
            None
        };
        let database = image.as_ref().map_or_else(|| source.join("snap/db"), offline::Image::path);
        let _lock = self.with_v3.then(|| offline::lock(&database)).transpose()?;
        let (snapshot, mut log) =
            read(&source.join("snap"), &source_wal).map_err(|error| failed(&error))?;
        log.entries.iter_mut().filter(|entry| !is_kept(entry, self.with_v3)).for_each(|entry| {
            // An empty entry keeps the indexes, which the database refers to.
            *entry = Entry { term: entry.term, index: entry.index, ..Entry::default() };
        });
        if image.is_some() {
            // An image has applied every entry.
            log.hard_state.commit =
                log.entries.last().map_or(log.hard_state.commit, |last| last.index);
        }
        // Until it is complete, the copy has another name, and a failure removes it.
        let unwritable = |error: io::Error| {
            Failure::failed(format!("cannot create {}: {error}", target.display()))
        };
        RealDisk.create_dir_all(&self.backup_dir).map_err(unwritable)?;
        let stage = tempfile::Builder::new().prefix("partial-").tempdir_in(&self.backup_dir);
        let stage = stage.map_err(unwritable)?;
        let member = stage.path().join("member");
        let snap = member.join("snap");
        RealDisk.create_dir_all(&snap).map_err(unwritable)?;
        let written = if self.with_v3 {
            copy_database(&database, &snap.join("db"))
        } else {
            empty_database(log.hard_state.commit, &snap.join("db"))
        };
        written.map_err(|error| failed(&error))?;
        RealDisk.sync_dir(&snap).map_err(|error| failed(&error))?;
        let wal = self.backup_wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        write(snapshot.as_ref(), &log, &snap, &wal).map_err(|error| failed(&error))?;
        RealDisk.rename(&member, &target).map_err(unwritable)?;
        RealDisk.sync_dir(&self.backup_dir).map_err(unwritable)?;
        if !self.with_v3 {
            console::warn(
                "Warning: this backup has no v3 keys. To include them, pass --with-v3, or use `snapshot save` of API v3",
            );
        }
        Ok(())
    }
}

fn mark_of(snapshot: &Snapshot) -> walpb::Snapshot {
    let conf_state = Some(snapshot.metadata.conf_state.clone());
    walpb::Snapshot { index: snapshot.metadata.index, term: snapshot.metadata.term, conf_state }
}

/// Takes no lock: a running member only appends, and an incomplete last record is skipped.
fn read(snap: &Path, wal: &Path) -> Result<(Option<Snapshot>, Replay), WalError> {
    let marks = wal::snapshot_marks(&RealDisk, wal)?;
    let files = SnapDir::new(Arc::new(RealDisk), snap).examine()?;
    let marked = files
        .into_iter()
        .filter(|file| marks.iter().any(|mark| (mark.term, mark.index) == (file.term, file.index)));
    let snapshot = marked.rev().find_map(|file| file.content.ok());
    let log = wal::read_live(&RealDisk, wal, &snapshot.as_ref().map_or_default(mark_of))?;
    Ok((snapshot, log))
}

fn write(
    snapshot: Option<&Snapshot>,
    log: &Replay,
    snap: &Path,
    wal: &Path,
) -> Result<(), WalError> {
    if let Some(snapshot) = snapshot {
        SnapDir::new(Arc::new(RealDisk), snap).save(snapshot)?;
    }
    let identity = walpb::Metadata {
        node_id: rand::random::<u64>().max(1),
        cluster_id: rand::random::<u64>().max(1),
    };
    let mut wal = Wal::create(Arc::new(RealDisk), wal, identity, WalConfig::default())?;
    if let Some(snapshot) = snapshot {
        wal.mark_snapshot(&mark_of(snapshot))?;
    }
    wal.append(&log.entries, Some(&log.hard_state), true)
}

/// The fields of an `InternalRaftRequest` that [`is_kept`] needs. The full decoder would reject a
/// deeply nested transaction.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", optional, tag = "100")]
    header: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "2")]
    v2: Bytes,
    #[prost(bytes = "bytes", optional, tag = "1301")]
    cluster_member_attr_set: Option<Bytes>,
}

/// Whether an entry belongs in the copy. Those about the old members never do.
fn is_kept(entry: &Entry, with_v3: bool) -> bool {
    if entry.r#type() != EntryType::EntryNormal {
        return false;
    }
    let payload = entry.data.clone().unwrap_or_default();
    let wrapped = Envelope::decode(payload.clone()).unwrap_or_default();
    if wrapped.header.is_some() && wrapped.v2.is_empty() {
        return with_v3 && wrapped.cluster_member_attr_set.is_none();
    }
    let mut requests =
        [payload, wrapped.v2].into_iter().filter_map(|it| v2pb::Request::decode(it).ok());
    !requests.any(|request| request.path.starts_with("/0/members/"))
}

fn copy_database(from: &Path, to: &Path) -> Result<(), BoltError> {
    let (reader, mut writer) = (Reader::open(&RealDisk, from)?, Writer::create(&RealDisk, to)?);
    for bucket in
        reader.buckets()?.iter().filter(|name| !MEMBERSHIP_BUCKETS.contains(&name.as_slice()))
    {
        let mut written = writer.bucket(bucket);
        reader.scan(bucket, &mut |key, value| {
            if written.is_ok() {
                written = writer.put(key, value);
            }
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        written?;
    }
    writer.finish().map(drop)
}

fn empty_database(applied: u64, to: &Path) -> Result<(), BoltError> {
    let mut writer = Writer::create(&RealDisk, to)?;
    writer.bucket(b"meta")?;
    writer.put(b"consistent_index", &applied.to_be_bytes())?;
    writer.finish().map(drop)
}
