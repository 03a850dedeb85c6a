//! The command line of `etcd-node v2-keys`, which the manager runs for backups and migrations.

use std::{path::PathBuf, sync::Arc};

use base::ErrorChain;
use disk::{Disk, RealDisk};
use lineage::EntryId;

use crate::{
    Layout,
    image::command::entry,
    inspect::command::{Outcome, split_flag},
};

pub const USAGE: &str = "\
Usage:

  etcd-node v2-keys --data-dir DIR [--wal-dir DIR] [--commit TERM/INDEX]
    Print a member's API v2 keys, users and roles as one JSON object, including hidden keys. The member may be running,
    and may be stock etcd. The data directory is not modified.

  --data-dir DIR
    The member's data directory.
  --wal-dir DIR
    The WAL directory, if it is not inside the data directory.
  --commit TERM/INDEX
    The raft term and index from `etcdctl endpoint status` of this member. Without it, the latest writes may be missing,
    because a member records its commit index lazily.

Exit status: 0 success, 1 failure, 2 invalid command line.
";

/// Runs the command with the arguments that follow `v2-keys`.
#[must_use]
pub fn run(arguments: &[String]) -> Outcome {
    if arguments.iter().any(|argument| matches!(argument.as_str(), "--help" | "-h" | "-help")) {
        return Outcome::done(USAGE.to_owned());
    }
    let (layout, committed) = match parse(arguments) {
        Ok(parsed) => parsed,
        Err(text) => return Outcome::failed(format!("{text}\n{USAGE}"), 2),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let keys = super::read(&disk, &layout, committed).map_err(|it| ErrorChain(&it).to_string());
    match keys.and_then(|keys| serde_json::to_string(&keys).map_err(|it| it.to_string())) {
        Ok(json) => Outcome::done(json + "\n"),
        Err(cause) => Outcome::failed(format!("{}: {cause}", layout.data.display()), 1),
    }
}

fn parse(arguments: &[String]) -> Result<(Layout, Option<EntryId>), String> {
    let (mut data_dir, mut wal, mut commit) = (None, None, None);
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let (name, given) = split_flag(argument)?;
        let slot = match name {
            "data-dir" => &mut data_dir,
            "wal-dir" => &mut wal,
            "commit" => &mut commit,
            _ => return Err(format!("unknown flag --{name}")),
        };
        let value = given.or_else(|| rest.next().map(String::as_str)).filter(|it| !it.is_empty());
        *slot = Some(value.ok_or_else(|| format!("--{name} needs a value"))?);
    }
    let data_dir = PathBuf::from(data_dir.ok_or("--data-dir is required")?);
    let wal = wal.map_or_else(|| data_dir.join("member/wal"), PathBuf::from);
    Ok((Layout::new(&data_dir, &wal), commit.map(|text| entry("commit", text)).transpose()?))
}
