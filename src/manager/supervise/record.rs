//! A node's files in the state directory: the order for its shim, the run record and the exit
//! record. Each is checksummed and replaced atomically. An unreadable one means "unknown", never
//! "absent" (R13).

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use disk::Disk;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use spec::{DataPaths, Launch};

use crate::{
    exits::ExitFacts,
    process::{FileStamp, ProcessId},
};

/// Format version of all these files.
const RECORD_VERSION: u32 = 1;

/// The instructions from which a shim starts a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimConfig {
    pub node: String,
    /// Run number. It only increases, and ties the order to its run and exit records.
    pub run: u64,
    pub launch: Launch,
    /// Created for the node's user if it does not exist.
    pub data_dir: PathBuf,
    /// Set if the WAL is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    pub log: LogFile,
    /// Time between SIGTERM and SIGKILL.
    pub stop_timeout_ms: u64,
    /// Whether this one run skips etcd's initial corruption check. The recorded launch is unchanged, so no restart becomes due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_initial_check: bool,
}

impl ShimConfig {
    /// The launch with [`Self::skips_initial_check`] applied.
    pub(crate) fn effective_launch(&self) -> Launch {
        let mut launch = self.launch.clone();
        if self.skips_initial_check {
            launch.environment.remove("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK");
            if let Some(gates) = launch.environment.get_mut("ETCD_FEATURE_GATES") {
                let others = gates.split(',').filter(|gate| !gate.contains("InitialCorruptCheck"));
                *gates = others.collect::<Vec<_>>().join(",");
            }
        }
        launch
    }

    #[must_use]
    pub fn paths(&self) -> DataPaths {
        DataPaths { data_dir: self.data_dir.clone(), wal_dir: self.wal_dir.clone() }
    }
}

/// A size-rotated log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogFile {
    /// The current file; older ones are `PATH.1`, `PATH.2` …
    pub path: PathBuf,
    /// The file is rotated before it would exceed this size.
    pub max_bytes: u64,
    /// Number of rotated files to keep.
    pub keep: u32,
}

/// The record of a started node, written by its shim immediately after the spawn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    /// The [`ShimConfig::run`] that was started.
    pub run: u64,
    pub shim: ProcessId,
    /// The node's process.
    pub process: ProcessId,
    pub launch: Launch,
    /// Digest of `launch`.
    pub digest: String,
    /// Stamp of the binary at the start, if it was readable.
    pub binary: Option<FileStamp>,
    /// Digest of the CA bundles at the start. Absent without TLS, and in records of older releases.
    #[serde(default)]
    pub bundles: Option<String>,
    pub data_dir: PathBuf,
    /// Set if the WAL is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Wall-clock start time in milliseconds since 1970. For display only.
    pub started_at_ms: u64,
}

impl RunRecord {
    #[must_use]
    pub fn paths(&self) -> DataPaths {
        DataPaths { data_dir: self.data_dir.clone(), wal_dir: self.wal_dir.clone() }
    }
}

/// The record of a node's exit, written by its shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// The [`ShimConfig::run`] that exited.
    pub run: u64,
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// Set if the process could not be spawned.
    pub spawn_error: Option<String>,
    pub stop: StopRecord,
    /// Whether the kernel's out-of-memory counter rose during the run.
    pub oom_counter_rose: bool,
    /// Free bytes in the data directory's file system.
    pub free_bytes: Option<u64>,
    pub lasted_ms: u64,
    /// Wall-clock exit time in milliseconds since 1970.
    pub ended_at_ms: u64,
    /// The last log lines, oldest first.
    pub tail: Vec<String>,
}

/// Whether a stop had been requested when the node exited, and which signal was needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopRecord {
    #[default]
    NotAsked,
    /// SIGTERM was enough.
    Graceful,
    /// SIGKILL was needed, after the stop timeout.
    Forced,
}

impl ExitRecord {
    #[must_use]
    pub(crate) fn facts(&self) -> ExitFacts {
        ExitFacts {
            code: self.code,
            signal: self.signal,
            spawn_error: self.spawn_error.clone(),
            stop_requested: self.stop != StopRecord::NotAsked,
            oom_counter_rose: self.oom_counter_rose,
            free_bytes: self.free_bytes,
            tail: self.tail.clone(),
        }
    }

    #[must_use]
    pub(crate) fn lasted(&self) -> Duration {
        Duration::from_millis(self.lasted_ms)
    }
}

/// The result of reading a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record<T> {
    Absent,
    Known(T),
    /// The file exists but cannot be read, so nothing may be concluded (R13).
    Unreadable(String),
}

/// One node's directory within the agent's state directory.
#[derive(Debug, Clone)]
pub struct NodeDir {
    root: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    record: T,
}

impl NodeDir {
    #[must_use]
    pub fn of(state_dir: &Path, node: &str) -> Self {
        Self { root: Self::all(state_dir).join(node) }
    }

    /// The parent of all node directories.
    #[must_use]
    pub(crate) fn all(state_dir: &Path) -> PathBuf {
        state_dir.join("nodes")
    }

    /// Wraps the path that a shim gets on its command line.
    #[must_use]
    pub fn at(root: PathBuf) -> Self {
        Self { root }
    }

    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The FIFO that carries the node's output. It is named so that a new shim can take over from
    /// one that died.
    #[must_use]
    pub(crate) fn output(&self) -> PathBuf {
        self.root.join("output")
    }

    /// A marker that exists while the node is released: the manager must not stop its process.
    fn left(&self) -> PathBuf {
        self.root.join("left")
    }

    /// Marks the node as released.
    pub(crate) fn leave(&self, disk: &dyn Disk) -> io::Result<()> {
        disk::replace(disk, &self.left(), b"")
    }

    /// Whether the node is marked as released.
    pub(crate) fn is_left(&self, disk: &dyn Disk) -> io::Result<bool> {
        disk.exists(&self.left())
    }

    /// Marks the node as managed again.
    pub(crate) fn keep(&self, disk: &dyn Disk) -> io::Result<()> {
        if self.is_left(disk)? { disk.remove_file(&self.left()) } else { Ok(()) }
    }

    /// The lock file that the shim holds while it runs.
    #[must_use]
    pub(crate) fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The shim's own log.
    #[must_use]
    pub(crate) fn shim_log(&self) -> PathBuf {
        self.root.join("shim.log")
    }

    #[must_use]
    pub fn read_config(&self, disk: &dyn Disk) -> Record<ShimConfig> {
        self.read(disk, "order")
    }

    /// Reads the record of the last start.
    #[must_use]
    pub fn run(&self, disk: &dyn Disk) -> Record<RunRecord> {
        self.read(disk, "run")
    }

    /// The file that [`Self::run`] reads.
    #[must_use]
    pub fn run_file(&self) -> PathBuf {
        self.root().join("run")
    }

    /// Reads the record of the last exit.
    #[must_use]
    pub fn exit(&self, disk: &dyn Disk) -> Record<ExitRecord> {
        self.read(disk, "exit")
    }

    pub fn write_config(&self, disk: &dyn Disk, config: &ShimConfig) -> anyhow::Result<()> {
        self.write(disk, "order", config)
    }

    pub fn write_run(&self, disk: &dyn Disk, run: &RunRecord) -> anyhow::Result<()> {
        self.write(disk, "run", run)
    }

    pub fn write_exit(&self, disk: &dyn Disk, exit: &ExitRecord) -> anyhow::Result<()> {
        self.write(disk, "exit", exit)
    }

    /// The etcd version that the node last reported, if one is stored and readable.
    #[must_use]
    pub fn version(&self, disk: &dyn Disk) -> Option<String> {
        match self.read(disk, "version") {
            Record::Known(version) => Some(version),
            Record::Absent | Record::Unreadable(_) => None,
        }
    }

    /// Stores the etcd version that the node reports.
    pub fn write_version(&self, disk: &dyn Disk, version: &str) -> anyhow::Result<()> {
        self.write(disk, "version", &version)
    }

    fn read<T: DeserializeOwned>(&self, disk: &dyn Disk, name: &str) -> Record<T> {
        let path = self.root.join(name);
        let bytes = match disk::read_checked(disk, &path) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Record::Absent,
            Err(error) => return Record::Unreadable(format!("{}: {error}", path.display())),
        };
        match serde_json::from_slice::<Versioned<T>>(&bytes) {
            Ok(found) if found.version == RECORD_VERSION => Record::Known(found.record),
            Ok(found) => Record::Unreadable(format!(
                "{}: unsupported version {} (expected {RECORD_VERSION})",
                path.display(),
                found.version
            )),
            Err(error) => Record::Unreadable(format!("{}: {error}", path.display())),
        }
    }

    fn write<T: Serialize>(&self, disk: &dyn Disk, name: &str, record: &T) -> anyhow::Result<()> {
        let record = Versioned { version: RECORD_VERSION, record };
        let bytes = serde_json::to_vec(&record)?;
        disk::replace_checked(disk, &self.root.join(name), &bytes)?;
        Ok(())
    }
}
