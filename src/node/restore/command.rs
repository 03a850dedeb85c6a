//! The command line of `etcd-node restore`, with etcdutl's flags and defaults.

use std::{path::PathBuf, sync::Arc};

use base::ErrorChain;
use datadir::{Layout, inspect::command::Outcome};
use disk::{Disk, RealDisk};

use super::{RestoreOptions, Restored, Source, restore};
use crate::config::{self, Command};

pub const USAGE: &str = "\
Usage:

  etcd-node restore [flags] SOURCE
    Make the data dir of one member of a new cluster from SOURCE. Run it once for each member, with the same
    SOURCE, --initial-cluster and --initial-cluster-token. SOURCE is one of:
      a backup, as `etcdctl snapshot save` writes it, of etcd 3.3 to 3.7; also in gzip, zstd, zip or tar form
      the data dir of a stopped member, of ours or of any etcd 3; its log counts to the last entry, and it stays as it is
      a directory that `etcdctl backup` has made, if the keys of v3 are in it

  --name default
  --data-dir NAME.etcd
    Must be empty or not exist.
  --wal-dir DIR
    Where the log goes, if not into the data dir; must not exist.
  --initial-cluster default=http://localhost:2380
  --initial-cluster-token etcd-cluster
    Another token makes another cluster: members of the old one cannot take these for theirs.
  --initial-advertise-peer-urls http://localhost:2380
  --source-wal-dir DIR
    Where the log of the stopped member is, if not in its data dir.
  --skip-hash-check
    For a file without a checksum behind it, as one copied out of a Go etcd's data dir.
  --bump-revision N --mark-compacted
    Raise the revision by N and have all before count as compacted, so that clients which saw newer revisions
    than SOURCE has never see one go back. One needs the other.

If root runs it, the files belong to the owner of the data dir or, if there is none yet, of the directory it is made in.

Exit status: 0 the data dir is there, 1 it is not, 2 wrong command line.
";

/// The flags shared with a member's start, and their defaults here.
const MEMBER_FLAGS: [(&str, &str); 6] = [
    ("name", "default"),
    ("data-dir", ""),
    ("wal-dir", ""),
    ("initial-cluster", "default=http://localhost:2380"),
    ("initial-cluster-token", "etcd-cluster"),
    ("initial-advertise-peer-urls", "http://localhost:2380"),
];

#[derive(Debug, Default)]
struct Arguments {
    source: Option<PathBuf>,
    source_wal: Option<PathBuf>,
    /// The given flags from [`MEMBER_FLAGS`], with their values.
    member: Vec<(String, String)>,
    skip_hash_check: bool,
    bump: Option<u64>,
    mark_compacted: bool,
}

/// Runs the command with the arguments that follow `restore`.
#[must_use]
pub fn run(arguments: &[String]) -> Outcome {
    if arguments.iter().any(|argument| matches!(argument.as_str(), "--help" | "-h" | "-help")) {
        return Outcome::done(USAGE.to_owned());
    }
    let parsed = match Arguments::read(arguments) {
        Ok(parsed) => parsed,
        Err(text) => return Outcome::failed(format!("{text}\nSee 'etcd-node restore --help'."), 2),
    };
    match parsed.execute() {
        Ok(out) => Outcome::done(out),
        Err(text) => Outcome::failed(text, 1),
    }
}

impl Arguments {
    fn read(arguments: &[String]) -> Result<Self, String> {
        let mut parsed = Self::default();
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))
            else {
                if parsed.source.replace(PathBuf::from(argument)).is_some() {
                    return Err("one SOURCE at a time".to_owned());
                }
                continue;
            };
            let (name, given) = match flag.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (flag, None),
            };
            match name {
                "skip-hash-check" => parsed.skip_hash_check = switch(name, given)?,
                "mark-compacted" => parsed.mark_compacted = switch(name, given)?,
                _ => {
                    let is_known = matches!(name, "bump-revision" | "source-wal-dir")
                        || MEMBER_FLAGS.iter().any(|(known, _)| *known == name);
                    if !is_known {
                        return Err(format!("there is no flag --{name}"));
                    }
                    let next = || rest.next().map(String::as_str);
                    let value =
                        given.or_else(next).ok_or_else(|| format!("--{name} needs a value"))?;
                    parsed.take(name, value)?;
                }
            }
        }
        match (parsed.bump.unwrap_or(0), parsed.mark_compacted) {
            (0, true) => Err("--mark-compacted requires --bump-revision > 0".to_owned()),
            (1.., false) => {
                Err("--bump-revision needs --mark-compacted: watchers must not miss what was lost"
                    .to_owned())
            }
            _ if parsed.source.is_none() => Err("which SOURCE? A backup or a data dir".to_owned()),
            _ => Ok(parsed),
        }
    }

    fn take(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "bump-revision" => {
                let number = value.parse();
                let number =
                    number.map_err(|_error| format!("--bump-revision {value:?} is no number"))?;
                self.bump = Some(number);
            }
            "source-wal-dir" => self.source_wal = Some(PathBuf::from(value)),
            _ => self.member.push((name.to_owned(), value.to_owned())),
        }
        Ok(())
    }

    fn execute(&self) -> Result<String, String> {
        let given = |name: &str| self.member.iter().rev().find(|(flag, _)| flag == name);
        let flags: Vec<String> = MEMBER_FLAGS
            .iter()
            .map(|(name, default)| (name, given(name).map_or(*default, |(_, value)| value)))
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("--{name}={value}"))
            .collect();
        let config = match config::load(&flags, &[]).map_err(|refusal| refusal.to_string())? {
            Command::Run { config, .. } => config,
            Command::Help | Command::Version => {
                return Err("these flags start no member".to_owned());
            }
        };
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let path = self.source.clone().unwrap_or_default();
        let source = match (disk.list(&path).is_ok(), &self.source_wal) {
            (true, Some(wal)) => Source::Member(Layout::new(&path, wal)),
            (true, None) => Source::Member(Layout::new(&path, &path.join("member/wal"))),
            (false, None) => Source::Backup(path.clone()),
            (false, Some(_)) => {
                return Err(format!("--source-wal-dir: {} is no data dir", path.display()));
            }
        };
        let options = RestoreOptions { skip_hash_check: self.skip_hash_check, bump: self.bump };
        let restored = restore(&disk, &source, &config, options);
        let Restored { member, cluster, revision } =
            restored.map_err(|error| ErrorChain(&error).to_string())?;
        Ok(format!(
            "restored {} into {}: member {member} of cluster {cluster}, revision {revision}\n",
            path.display(),
            config.data_dir.display()
        ))
    }
}

fn switch(name: &str, given: Option<&str>) -> Result<bool, String> {
    match given {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(format!("--{name} is true or false, not {other:?}")),
    }
}
