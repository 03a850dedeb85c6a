//! The command line and exit statuses of `etcd-node inspect`.

use std::{path::PathBuf, sync::Arc};

use base::ErrorChain;
use bolt::tolerant::RESCUE_ADVICE;
use disk::{Disk, RealDisk};

use super::{DataDirVerdict, Depth, InspectError, hash, inspect, table};

pub const USAGE: &str = "\
Usage:

  etcd-node inspect [--json] [--wal-dir DIR] [--hash-at REVISION | --skip-keys] DATA-DIR
    Report the contents and integrity of a stopped member's data directory, without modifying it.

  --json       print one JSON object (docs/etcd-node/inspect-json.md) instead of a table
  --wal-dir    the WAL directory (default: DATA-DIR/member/wal)
  --hash-at    also compute the hash of the keys at this revision, as HashKV does
  --skip-keys  read only the log and the database's metadata, so damage among the keys is not found

Exit status: 0 intact (or only the last write is torn, which the next start repairs), 1 the directory cannot be read,
2 invalid command line, 3 a node is running on the directory, 4 damaged (see the report).
";

/// The output and exit status of an offline command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// For standard output.
    pub out: String,
    /// For standard error.
    pub err: String,
    pub exit: u8,
}

impl Outcome {
    fn wrong(text: &str) -> Self {
        Self::failed(format!("{text}\n{USAGE}"), 2)
    }

    pub fn done(out: String) -> Self {
        Self { out, err: String::new(), exit: 0 }
    }

    pub fn failed(text: String, exit: u8) -> Self {
        Self { out: String::new(), err: text, exit }
    }
}

/// Splits `--name` or `--name=value`. As in Go, one dash is enough.
///
/// # Errors
/// If the argument is not a flag.
pub fn split_flag(argument: &str) -> Result<(&str, Option<&str>), String> {
    let flag = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
    let flag = flag.ok_or_else(|| format!("unexpected argument {argument:?}"))?;
    Ok(flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))))
}

/// An error with its causes, and with the last resort if files are damaged.
pub fn explained(error: &(impl std::error::Error + 'static), is_damage: bool) -> String {
    let text = ErrorChain(error).to_string();
    if is_damage { format!("{text}. {RESCUE_ADVICE}") } else { text }
}

/// Runs the command with the arguments that follow `inspect`.
#[must_use]
pub fn run(arguments: &[String]) -> Outcome {
    let mut json = false;
    let mut wal_dir = None;
    let mut data_dir = None;
    let mut hash_at = None;
    let mut depth = Depth::EveryPage;
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match argument.as_str() {
            "--json" | "-json" => json = true,
            "--skip-keys" => depth = Depth::Metadata,
            "--help" | "-h" => return Outcome::done(USAGE.to_owned()),
            "--wal-dir" | "-wal-dir" => match rest.next() {
                Some(dir) => wal_dir = Some(PathBuf::from(dir)),
                None => return Outcome::wrong("--wal-dir needs a directory"),
            },
            "--hash-at" => match rest.next().and_then(|text| text.parse::<i64>().ok()) {
                Some(revision @ 1..) => hash_at = Some(revision),
                _ => return Outcome::wrong("--hash-at needs a revision of 1 or more"),
            },
            other => match other.strip_prefix("--wal-dir=") {
                Some(dir) => wal_dir = Some(PathBuf::from(dir)),
                None if other.starts_with('-') => {
                    return Outcome::wrong(&format!("unknown flag {other}"));
                }
                None if data_dir.is_some() => {
                    return Outcome::wrong("only one data directory may be given");
                }
                None => data_dir = Some(PathBuf::from(other)),
            },
        }
    }
    let Some(data_dir) = data_dir else { return Outcome::wrong("a data directory is required") };
    if hash_at.is_some() && depth == Depth::Metadata {
        return Outcome::wrong("--hash-at reads the keys, so leave out --skip-keys");
    }
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    match inspect(&disk, &data_dir, wal_dir.as_deref(), depth) {
        Ok(mut report) => {
            report.backend.hash = hash_at.and_then(|at| hash::hash_kv(&*disk, &report.backend, at));
            let out = if json {
                match serde_json::to_string_pretty(&report) {
                    Ok(text) => text + "\n",
                    Err(error) => return Outcome::failed(error.to_string(), 1),
                }
            } else if hash_at.is_some() {
                let hash = report
                    .backend
                    .hash
                    .map_or_else(|| "unavailable".to_owned(), |it| it.to_string());
                format!("{}hash of the keys: {hash}\n", table(&report))
            } else {
                table(&report)
            };
            let exit = if report.verdict == DataDirVerdict::Damaged { 4 } else { 0 };
            let err = if exit == 0 || json { "" } else { RESCUE_ADVICE };
            Outcome { out, err: err.to_owned(), exit }
        }
        Err(error @ InspectError::InUse { .. }) => {
            Outcome::failed(format!("{}; stop the node first", ErrorChain(&error)), 3)
        }
        Err(error) => Outcome::failed(ErrorChain(&error).to_string(), 1),
    }
}
