//! The command line of `etcd-node image`, which the manager runs on the seed of a recovery.

use std::{path::PathBuf, sync::Arc};

use disk::{Disk, RealDisk};
use lineage::EntryId;

use super::{Extent, Image, ImageError, image};
use crate::{
    Layout,
    inspect::{
        InspectError,
        command::{Outcome, explained, split_flag},
    },
};

pub const USAGE: &str = "\
Usage:

  etcd-node image --data-dir DIR --out FILE [--end TERM/INDEX] [--until-revision N] [--wal-dir DIR]
    Write a stopped member's complete state to FILE, in the format of `etcdctl snapshot save`. The image contains the
    store and every log entry, committed or not. The data directory is not modified. Unapplied membership changes are
    ignored, because `etcd-node restore` defines the members. Keys of API v2 are included, but etcdutl ignores them.

  --data-dir DIR
    The member's data directory.
  --wal-dir DIR
    The WAL directory, if it is not inside the data directory.
  --end TERM/INDEX
    The expected last log entry, as reported by `etcd-node inspect`. Fail if the log ends elsewhere.
  --until-revision N
    Omit the first uncommitted entry that would exceed revision N, and all entries after it.
  --out FILE
    The file to create or replace. FILE.store and FILE.unfinished are used as temporary files.

On success, prints one JSON object with the sha256, bytes and revision of FILE. Its `log` field has the revision and
authentication state at the commit index and at the end of the image.

Exit status: 0 success, 1 failure, 2 invalid command line, 3 a node is running on the directory,
4 the log does not end at --end.
";

#[derive(Debug)]
struct Arguments {
    layout: Layout,
    extent: Extent,
    out: PathBuf,
}

/// Runs the command with the arguments that follow `image`.
#[must_use]
pub fn run(arguments: &[String]) -> Outcome {
    if arguments.iter().any(|argument| matches!(argument.as_str(), "--help" | "-h" | "-help")) {
        return Outcome::done(USAGE.to_owned());
    }
    let Arguments { layout, extent, out } = match Arguments::read(arguments) {
        Ok(parsed) => parsed,
        Err(text) => return Outcome::failed(format!("{text}\n{USAGE}"), 2),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    match image(&disk, &layout, extent, &out) {
        Ok(Image { sha256, bytes, revision, log }) => {
            let made = serde_json::json!({"sha256": sha256, "bytes": bytes, "revision": revision, "log": log});
            Outcome::done(format!("{made}\n"))
        }
        Err(error) => {
            let exit = match &error {
                ImageError::Dir(InspectError::InUse { .. }) => 3,
                ImageError::OtherEnd { .. } => 4,
                _ => 1,
            };
            Outcome::failed(explained(&error, error.is_damage()), exit)
        }
    }
}

impl Arguments {
    fn read(arguments: &[String]) -> Result<Self, String> {
        let (mut data_dir, mut wal, mut out, mut end) = (None, None, None, None);
        let mut until = None;
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let (name, given) = split_flag(argument)?;
            let path = match name {
                "data-dir" => &mut data_dir,
                "wal-dir" => &mut wal,
                "out" => &mut out,
                "end" => &mut end,
                "until-revision" => &mut until,
                _ => return Err(format!("unknown flag --{name}")),
            };
            let next = || rest.next().map(String::as_str);
            let value = given.or_else(next).filter(|value| !value.is_empty());
            let value = value.ok_or_else(|| format!("--{name} needs a value"))?;
            *path = Some(value.to_owned());
        }
        let data_dir = PathBuf::from(data_dir.ok_or("--data-dir is required")?);
        let wal = wal.map_or_else(|| data_dir.join("member").join("wal"), PathBuf::from);
        let revision = |text: String| {
            text.parse()
                .map_err(|error| format!("--until-revision {text:?} is not a revision: {error}"))
        };
        Ok(Self {
            layout: Layout::new(&data_dir, &wal),
            extent: Extent {
                end: end.as_deref().map(|text| entry("end", text)).transpose()?,
                until_revision: until.map(revision).transpose()?,
            },
            out: PathBuf::from(out.ok_or("--out is required")?),
        })
    }
}

/// Parses `TERM/INDEX`.
pub(crate) fn entry(flag: &str, text: &str) -> Result<EntryId, String> {
    let numbers = || {
        let (term, index) = text.split_once('/')?;
        Some((term.parse::<u64>().ok()?, index.parse::<u64>().ok()?))
    };
    let (term, index) =
        numbers().ok_or_else(|| format!("--{flag} {text:?} is not of the form TERM/INDEX"))?;
    Ok(EntryId { term: term.into(), index: index.into() })
}
