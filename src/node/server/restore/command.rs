//! The command line of `etcd-node restore`, with etcdutl's flags and defaults.

use std::{path::PathBuf, sync::Arc};

use base::versions::NodeVersion;
use datadir::{Layout, inspect::command::Outcome};
use disk::{Disk, RealDisk};

use super::{RestoreOptions, RestoreSource, Restored, StockVersion, restore};
use crate::config::{self, Command};

pub const USAGE: &str = "\
Usage:

  etcd-node restore [flags] SOURCE
    Create the data directory for one member of a new cluster from SOURCE. Run it once for each member, with the same
    SOURCE, --initial-cluster and --initial-cluster-token. SOURCE is one of:
      a backup from `etcdctl snapshot save` of etcd 3.3 to 3.7, optionally in gzip, zstd, zip or tar format
      the data directory of a stopped etcd-node or etcd 3 member; its whole log is used, and it is not modified
      a directory created by `etcdctl backup`, if it contains the v3 keys

  --name default
    The name of this member.
  --data-dir NAME.etcd
    The directory to create. It must be empty or not exist.
  --wal-dir DIR
    The WAL directory, if it is not inside the data directory. It must not exist.
  --initial-cluster default=http://localhost:2380
    All members of the new cluster.
  --initial-cluster-token etcd-cluster
    Use a new token, so that members of the old cluster cannot mistake the restored members for their peers.
  --initial-advertise-peer-urls http://localhost:2380
    The peer URLs of this member.
  --for-etcd VERSION
    Create the directory for stock etcd of this version, 3.3 to 3.7, instead of etcd-node. SOURCE may be of any version.
  --etcd-version VERSION
    The version of the new cluster: 3.5, 3.6 or 3.7, whatever the version of SOURCE. Pass it for all members or none.
    Without it, the cluster has the version that its members are started with, by default 3.5.
  --source-wal-dir DIR
    The WAL directory of the stopped member, if it is not inside its data directory.
  --skip-hash-check
    Accept a file without a trailing checksum, such as one copied from a Go etcd's data directory.
  --bump-revision N --mark-compacted
    Raise the revision by N and mark all earlier revisions as compacted, so that clients that saw newer revisions than
    SOURCE contains never see the revision go back. The two flags must be used together.
  --discard-v2-keys
    Leave out the keys, users and roles of API v2. A SOURCE that has any needs this flag for version 3.6 and later.
    They are in data directories and in backups of etcd-manager, but never in a file from `etcdctl snapshot save`.
  --disable-auth
    Turn v3 authentication off, and keep the users and roles. Pass it for all members or none.
  --clear-alarms
    Remove the old cluster's NOSPACE and CORRUPT alarms, and print a line for each kind. Pass it for all members or none.
  --source-member ID
    With --clear-alarms: the hexadecimal ID of the member whose data SOURCE holds. Fail if a CORRUPT alarm names it.
  --bump-index N
    Start the raft log above index N, and at least 1000000000000 above the index of SOURCE. N must be the same for all members.
    An auth token names a raft index, and stock etcd waits for that index before it rejects a token of the old cluster.
    Choose N above the old cluster's index.
  --import-cache FILE
    Share one import between restores of the same backup on this machine, which may run concurrently. The first one writes
    FILE, which is as large as the store, and the others copy it. Delete FILE afterwards. The flag has no effect if FILE
    cannot be written, if SOURCE is a directory, or with --skip-hash-check or --for-etcd.
  --unsafe-no-fsync
    Do not sync the store and the log. Use it only for a test member: a crash of this machine may damage the directory.

When run as root, the new files get the owner of the data directory, or of its parent if it does not exist yet.
Exit status: 0 success, 1 failure, 2 invalid command line.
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
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
struct Arguments {
    source: Option<PathBuf>,
    source_wal: Option<PathBuf>,
    import_cache: Option<PathBuf>,
    no_fsync: bool,
    /// The given flags from [`MEMBER_FLAGS`], with their values.
    member: Vec<(String, String)>,
    skip_hash_check: bool,
    bump: Option<u64>,
    mark_compacted: bool,
    stock: Option<StockVersion>,
    version: Option<NodeVersion>,
    index_bump: u64,
    clear_alarms: bool,
    discard_v2_keys: bool,
    disable_auth: bool,
    source_member: Option<base::MemberId>,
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
                    return Err("only one SOURCE may be given".to_owned());
                }
                continue;
            };
            let (name, given) = match flag.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (flag, None),
            };
            match name {
                "skip-hash-check" => parsed.skip_hash_check = switch(name, given)?,
                "clear-alarms" => parsed.clear_alarms = switch(name, given)?,
                "discard-v2-keys" => parsed.discard_v2_keys = switch(name, given)?,
                "disable-auth" => parsed.disable_auth = switch(name, given)?,
                "unsafe-no-fsync" => parsed.no_fsync = switch(name, given)?,
                "mark-compacted" => parsed.mark_compacted = switch(name, given)?,
                _ => {
                    let is_known = matches!(
                        name,
                        "bump-revision"
                            | "bump-index"
                            | "for-etcd"
                            | "etcd-version"
                            | "import-cache"
                            | "source-member"
                            | "source-wal-dir"
                            | "store-format-of"
                    ) || MEMBER_FLAGS.iter().any(|(known, _)| *known == name);
                    if !is_known {
                        return Err(format!("unknown flag --{name}"));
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
                Err("--bump-revision needs --mark-compacted: otherwise watchers would not notice the lost revisions"
                    .to_owned())
            }
            _ if parsed.source_member.is_some() && !parsed.clear_alarms => {
                Err("--source-member requires --clear-alarms".to_owned())
            }
            _ if parsed.stock.is_some() && parsed.version.is_some() => {
                Err("--etcd-version is for etcd-node, and cannot be used with --for-etcd".to_owned())
            }
            _ if parsed.source.is_none() => Err("SOURCE is required: a backup or a data directory".to_owned()),
            _ => Ok(parsed),
        }
    }

    fn take(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "bump-revision" => {
                let number = value.parse();
                let number = number
                    .map_err(|_error| format!("--bump-revision {value:?} is not a number"))?;
                self.bump = Some(number);
            }
            "bump-index" => {
                let number = value.parse::<i64>().ok().and_then(|it| u64::try_from(it).ok());
                self.index_bump =
                    number.ok_or_else(|| format!("--bump-index {value:?} is not a valid index"))?;
            }
            "source-member" => {
                let invalid = |_error| format!("--source-member {value:?} is not a member ID");
                self.source_member = Some(value.parse().map_err(invalid)?);
            }
            "for-etcd" => self.stock = Some(value.parse()?),
            "etcd-version" => {
                let invalid = |reason| format!("--etcd-version {value:?} {reason}");
                self.version = Some(value.parse::<NodeVersion>().map_err(invalid)?);
            }
            "import-cache" => self.import_cache = Some(PathBuf::from(value)),
            // An agent of release 1.3 passes it.
            "store-format-of" => {}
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
            .chain(self.no_fsync.then(|| "--unsafe-no-fsync".to_owned()))
            .collect();
        let config = match config::load(&flags, &[]).map_err(|refusal| refusal.to_string())? {
            Command::Run { config, .. } => config,
            Command::Help | Command::Version(_) => {
                return Err("these flags do not describe a member".to_owned());
            }
        };
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let path = self.source.clone().unwrap_or_default();
        let source = match (disk.list(&path).is_ok(), &self.source_wal) {
            (true, Some(wal)) => RestoreSource::Member(Layout::new(&path, wal)),
            (true, None) => RestoreSource::Member(Layout::new(&path, &path.join("member/wal"))),
            (false, None) => RestoreSource::Backup(path.clone()),
            (false, Some(_)) => {
                return Err(format!(
                    "--source-wal-dir: {} is not a data directory",
                    path.display()
                ));
            }
        };
        let options = RestoreOptions {
            skip_hash_check: self.skip_hash_check,
            bump: self.bump,
            stock: self.stock,
            version: self.version,
            index_bump: self.index_bump,
            discard_v2_keys: self.discard_v2_keys,
            disable_auth: self.disable_auth,
            alarms: if self.clear_alarms {
                super::Alarms::Clear { source: self.source_member }
            } else {
                super::Alarms::Keep
            },
        };
        let restored = restore(&disk, &source, &config, options, self.import_cache.as_deref());
        let Restored { notes, member, cluster, revision } = restored
            .map_err(|error| datadir::inspect::command::explained(&error, error.is_damage()))?;
        let summary = format!(
            "restored {} into {}: member {member} of cluster {cluster}, revision {revision}\n",
            path.display(),
            config.data_dir.display()
        );
        Ok(notes.iter().fold(summary, |text, note| text + note + "\n"))
    }
}

fn switch(name: &str, given: Option<&str>) -> Result<bool, String> {
    match given {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(format!("--{name} must be true or false, not {other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_format_flag_of_release_1_3_is_accepted() {
        Arguments::read(&["--store-format-of=/data", "backup.db"].map(str::to_owned)).unwrap();
    }
}
