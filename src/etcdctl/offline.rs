//! The commands that read files instead of a server. `etcd-node` reads and writes data directories
//! for them, its own and those of stock etcd.

use std::{
    ffi::OsString,
    fs::{File, TryLockError},
    ops::ControlFlow,
    path::{Path, PathBuf},
    time::Duration,
};

use base::{ErrorChain, versions::Program};
use clap::Args;
use disk::RealDisk;
use tempfile::TempDir;
use tokio::process::Command;

use crate::{
    console::{self, Interrupts},
    context::Environment,
    failure::Failure,
    go,
    output::{Report, Table, Text, json::Object},
};

const NODE: &str = "etcd-node";
const VERSION_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Restore {
    /// A snapshot, or the data directory of a stopped member
    source: PathBuf,
    /// The name of this member
    #[arg(long, default_value = "default")]
    name: OsString,
    /// The directory to create [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<OsString>,
    /// The WAL directory, if it is not inside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<OsString>,
    /// All members of the new cluster
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    initial_cluster: OsString,
    /// A token that distinguishes the new cluster from the old one
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: OsString,
    /// The peer URLs of this member
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: OsString,
    /// Accept a file without a checksum, such as one copied from a data directory
    #[arg(long)]
    skip_hash_check: bool,
    /// Raise the revision by this much; requires --mark-compacted
    #[arg(long, value_name = "N", default_value = "0")]
    bump_revision: u64,
    /// Mark all earlier revisions as compacted; requires --bump-revision
    #[arg(long)]
    mark_compacted: bool,
    /// Create the directory for stock etcd of this version, 3.3 to 3.7, instead of etcd-node
    #[arg(long, value_name = "VERSION")]
    for_etcd: Option<OsString>,
    /// Leave out the keys, users and roles of API v2, which etcd 3.6 and later cannot hold
    #[arg(long)]
    discard_v2_keys: bool,
    /// Accepted for compatibility; it has no effect
    #[arg(long = "initial-memory-map-size", value_name = "BYTES")]
    _initial_memory_map_size: Option<u64>,
}

impl Restore {
    pub(crate) async fn run(&self, environment: &Environment) -> Result<(), Failure> {
        if (self.bump_revision > 0) != self.mark_compacted {
            return Err(Failure::arguments(
                "--bump-revision and --mark-compacted must be given together",
            ));
        }
        let mut command = node(&environment.program).await;
        command.arg("restore").arg(&self.source);
        for (flag, value) in [
            ("--name", Some(&self.name)),
            ("--data-dir", self.data_dir.as_ref()),
            ("--wal-dir", self.wal_dir.as_ref()),
            ("--initial-cluster", Some(&self.initial_cluster)),
            ("--initial-cluster-token", Some(&self.initial_cluster_token)),
            ("--initial-advertise-peer-urls", Some(&self.initial_advertise_peer_urls)),
            ("--for-etcd", self.for_etcd.as_ref()),
        ] {
            if let Some(value) = value {
                command.arg(flag).arg(value);
            }
        }
        command.arg(format!("--skip-hash-check={}", self.skip_hash_check));
        if self.discard_v2_keys {
            command.arg("--discard-v2-keys");
        }
        if self.mark_compacted {
            command.arg(format!("--bump-revision={}", self.bump_revision)).arg("--mark-compacted");
        }
        console::warn(complete(&mut command, "restoring").await?.trim_end());
        Ok(())
    }
}

/// `etcd-node` next to this program, or in the `bin` directory of its package, or else in the `PATH`.
/// In those two directories it may be installed as `etcd`.
async fn node(program: &Path) -> Command {
    let near = |name: &str| ["", "../../bin"].map(|path| program.with_file_name(path).join(name));
    if let Some(path) = near(NODE).into_iter().find(|path| path.is_file()) {
        return Command::new(path);
    }
    for path in near("etcd") {
        let mut command = Command::new(&path);
        command.arg("--version").env_clear().kill_on_drop(true);
        if let Ok(Ok(output)) = tokio::time::timeout(VERSION_MAX, command.output()).await
            && Program::from_version_output(&String::from_utf8_lossy(&output.stdout))
                .is_some_and(|it| it.is_ours)
        {
            return Command::new(path);
        }
    }
    Command::new(NODE)
}

/// Runs `etcd-node` and returns its standard output.
async fn complete(command: &mut Command, activity: &'static str) -> Result<String, Failure> {
    let _spinner = console::progress("{spinner} {msg}, {elapsed}", 0).with_message(activity);
    let output = command.output().await.map_err(|error| {
        Failure::failed(format!(
            "cannot run {NODE}: {error}. Install it next to this program or in the PATH"
        ))
    })?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        let text = text.trim().trim_start_matches("etcd-node: ");
        return Err(Failure::failed(if text.is_empty() {
            format!("{NODE} failed: {}", output.status)
        } else {
            text.to_owned()
        }));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The result of `snapshot status`, as etcd 3.5 computes it.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    hash: u32,
    revision: u64,
    /// The rows of all buckets, which include old revisions and metadata.
    rows: u64,
    bytes: u64,
}

pub(crate) fn is_of_node(directory: &Path) -> bool {
    let has_database = bolt::Reader::open(&RealDisk, &directory.join("member/snap/db")).is_ok();
    !has_database && directory.join("member/kv/state.redb").exists()
}

/// A temporary snapshot of a stopped member, with all entries of its log applied.
pub(crate) struct Image(TempDir);

impl Image {
    pub(crate) async fn of(
        directory: &Path,
        wal: Option<&Path>,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let failed =
            |error| Failure::failed(format!("cannot create a temporary directory: {error}"));
        let mut interrupts = Interrupts::catch()?;
        let image = Self(tempfile::tempdir().map_err(failed)?);
        let mut command = node(&environment.program).await;
        command
            .args(["image", "--data-dir"])
            .arg(Path::new(".").join(directory))
            .arg("--out")
            .arg(image.path());
        if let Some(wal) = wal {
            command.arg("--wal-dir").arg(wal);
        }
        // Returning deletes the image, which is as large as the database.
        tokio::select! {
            result = complete(command.kill_on_drop(true), "reading the data directory") => {
                result.map(|_| image)
            }
            () = interrupts.next() => Err(Failure::failed("interrupted")),
        }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("image")
    }
}

/// Keeps stock etcd from opening a database until the result is dropped.
pub(crate) fn lock(database: &Path) -> Result<File, Failure> {
    let name = database.display();
    let file = File::open(database)
        .map_err(|error| Failure::failed(format!("cannot open {name}: {error}")))?;
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Err(Failure::failed(format!(
            "a running member uses {name}. Stop it, or run `ETCDCTL_API=3 etcdctl snapshot save`, which saves no v2 keys"
        )));
    }
    Ok(file)
}

pub(crate) async fn status(source: &Path, environment: &Environment) -> Result<Summary, Failure> {
    // In a directory of etcd-node, `member/snap/db` is only a placeholder.
    let ours =
        source.ancestors().nth(3).filter(|it| source.ends_with("member/snap/db") && is_of_node(it));
    match ours.or_else(|| source.is_dir().then_some(source)) {
        Some(directory) => summarize(&Image::of(directory, None, environment).await?.path()),
        None => summarize(source),
    }
}

fn summarize(path: &Path) -> Result<Summary, Failure> {
    let _lock = lock(path)?;
    let damaged = |error: bolt::BoltError| {
        Failure::failed(match error {
            bolt::BoltError::Damaged { .. } => {
                format!("{error}. {}", bolt::tolerant::RESCUE_ADVICE)
            }
            _ => ErrorChain(&error).to_string(),
        })
    };
    let reader = bolt::Reader::open(&RealDisk, path).map_err(damaged)?;
    let mut summary = Summary { bytes: reader.bytes(), ..Summary::default() };
    let bar = console::progress("{spinner} {bytes} read", 0);
    for bucket in reader.buckets().map_err(damaged)? {
        summary.hash = crc32c::crc32c_append(summary.hash, &bucket);
        let scanned = reader.scan(&bucket, &mut |key, value| {
            summary.hash = crc32c::crc32c_append(crc32c::crc32c_append(summary.hash, key), value);
            summary.rows += 1;
            if bucket == b"key"
                && let Some(revision) = key.first_chunk()
            {
                summary.revision = u64::from_be_bytes(*revision);
            }
            bar.inc((key.len() + value.len()) as u64);
            ControlFlow::Continue(())
        });
        scanned.map_err(damaged)?;
    }
    Ok(summary)
}

impl Report for Summary {
    fn simple(&self, text: &mut Text) {
        self.table().iter().for_each(|table| text.rows(table));
    }

    fn json(&self, _: bool) -> String {
        Object::default()
            .always("hash", self.hash)
            .always("revision", self.revision)
            .always("totalKey", self.rows)
            .always("totalSize", self.bytes)
            .end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.field("Hash", self.hash);
        text.field("Revision", self.revision);
        text.field("Keys", self.rows);
        text.field("Size", self.bytes);
        true
    }

    fn table(&self) -> Option<Table> {
        let row = vec![
            format!("{:x}", self.hash),
            self.revision.to_string(),
            self.rows.to_string(),
            go::size(self.bytes),
        ];
        Some(Table { titles: &["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"], rows: vec![row] })
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[tokio::test]
    async fn a_neighbouring_etcd_is_used_only_if_it_is_ours() {
        let dir = tempfile::tempdir().unwrap();
        let bin = dir.path().join("usr/bin");
        fs::create_dir_all(&bin).unwrap();
        let etcd = bin.join("etcd");
        for (line, expected) in
            [("Git SHA: 1", Path::new(NODE)), ("etcd-node Version: 1.0.0", etcd.as_path())]
        {
            let script = format!("#!/bin/sh\necho etcd Version: 3.5.37\necho {line}\n");
            disk::replace(&RealDisk, &etcd, script.as_bytes()).unwrap();
            fs::set_permissions(&etcd, fs::Permissions::from_mode(0o755)).unwrap();
            assert_eq!(
                node(&bin.join("etcdctl")).await.as_std().get_program(),
                expected.as_os_str()
            );
        }
    }
}
