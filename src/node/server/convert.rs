//! The commands `etcd-node convert` and `etcd-node export`, which hand a stopped member's data
//! directory from stock etcd to `etcd-node` and back. `datadir::convert` does the work.

use std::{path::PathBuf, sync::Arc};

use base::{ErrorChain, versions::Release};
use datadir::{
    Layout,
    convert::{ConvertError, Exported, Locked, Owner},
    inspect::command::Outcome,
};
use disk::{Disk, RealDisk};

use crate::{
    managed::{Forbidden, Managed},
    restore::StockVersion,
};

pub const CONVERT_USAGE: &str = "\
Usage:

  etcd-node convert --data-dir DIR [--wal-dir DIR] [--all-members-stopped] [--quota-backend-bytes BYTES]
    Convert the data directory of a stopped etcd 3.3 to 3.7 for etcd-node, in place, without starting the member.
    Starting etcd-node does the same, unless the cluster is older than 3.5 and would have no way back.
    The original database is kept as member/archive/db.

  --data-dir DIR
    The member's data directory.
  --wal-dir DIR
    The WAL directory, if it is not inside the data directory.
  --all-members-stopped
    Confirm that no member of the cluster runs etcd 3.3 any more. Required for a 3.3 cluster with several members.
  --quota-backend-bytes BYTES
    The member's space quota. Fail if the database grows beyond it. Not checked by default.

If the command is interrupted, run it again.
Exit status: 0 success or nothing to do, 1 failure, 2 invalid command line, 3 a member is running on the directory,
4 damaged, 5 not enough disk space or quota, 6 the version rules out the conversion, 8 the member is fenced.
";

pub const EXPORT_USAGE: &str = "\
Usage:

  etcd-node export --data-dir DIR [--wal-dir DIR] [--for-etcd VERSION]
    Convert the data directory of a stopped etcd-node for stock etcd, in place. Stock etcd of the cluster's version then
    continues as the same member, with the same log and vote. The store is kept as member/archive/state.redb.

  --data-dir DIR
    The member's data directory.
  --wal-dir DIR
    The WAL directory, if it is not inside the data directory.
  --for-etcd VERSION
    The version of the etcd that will run. Fail unless it is the cluster's version or the next minor version.

If the command is interrupted, run it again.
Exit status: 0 success or nothing to do, 1 failure, 2 invalid command line, 3 a member is running on the directory,
4 damaged, 5 not enough disk space, 6 VERSION cannot run in this cluster, 8 the member is fenced,
9 its member record is unusable, 10 its log is older than its member record.
";

/// The warning for a converted member that has content in its v2 store.
pub(crate) const V2_NOT_SERVED: &str = "this member has API v2 keys or users. etcd-node serves the keys only with --enable-v2, at version 3.5 and without authentication. `etcd-manager migrate-v2` copies them to API v3";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Convert,
    Export,
}

#[derive(Debug)]
struct Arguments {
    layout: Layout,
    program: Option<Release>,
    are_all_stopped: bool,
    quota_bytes: i64,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Convert(#[from] ConvertError),
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
}

/// Runs a command with the arguments that follow its name.
#[must_use]
pub fn run(command: Command, arguments: &[String]) -> Outcome {
    let (name, usage) = match command {
        Command::Convert => ("convert", CONVERT_USAGE),
        Command::Export => ("export", EXPORT_USAGE),
    };
    if arguments.iter().any(|argument| matches!(argument.as_str(), "--help" | "-h" | "-help")) {
        return Outcome::done(usage.to_owned());
    }
    let arguments = match Arguments::read(command, arguments) {
        Ok(arguments) => arguments,
        Err(text) => return Outcome::failed(format!("{text}\nSee 'etcd-node {name} --help'."), 2),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let done = match command {
        Command::Convert => convert(&disk, &arguments),
        Command::Export => export(&disk, &arguments),
    };
    let dir = arguments.layout.data.display();
    match done {
        Ok(text) => Outcome::done(format!("{dir}: {text}\n")),
        Err(error) => {
            Outcome::failed(format!("cannot {name} {dir}: {}", ErrorChain(&error)), error.exit())
        }
    }
}

fn convert(disk: &Arc<dyn Disk>, arguments: &Arguments) -> Result<String, Failure> {
    let locked = Locked::new(disk, &arguments.layout)?;
    if locked.owner() == Owner::Node {
        return Ok("already belongs to etcd-node".to_owned());
    }
    let stopped = locked.read()?;
    let member = stopped.member();
    let staged = stopped.stage()?;
    staged.check_quota(arguments.quota_bytes)?;
    if !staged.must_be_stopped().is_empty() && !arguments.are_all_stopped {
        let text = "etcd-node cannot run alongside etcd 3.3. Stop all members of the cluster, then pass --all-members-stopped";
        return Err(ConvertError::Version(text.to_owned()).into());
    }
    let warning =
        if staged.has_v2_content() { format!("\nwarning: {V2_NOT_SERVED}") } else { String::new() };
    let archived = staged.commit()?;
    Ok(format!("converted member {member} for etcd-node; archived {}{warning}", archived.display()))
}

fn export(disk: &Arc<dyn Disk>, arguments: &Arguments) -> Result<String, Failure> {
    let locked = Locked::new(disk, &arguments.layout)?;
    if locked.owner() == Owner::Stock {
        locked.finish_export()?;
        return Ok("already belongs to stock etcd".to_owned());
    }
    // Stock etcd reads no member record, so this is the last chance to enforce it.
    let managed = Managed::open(disk, &arguments.layout.data)?; // R3
    let stopped = locked.read()?;
    if let Some(managed) = &managed {
        managed.compare(&stopped.position(), stopped.cluster())?; // R17
    }
    let member = stopped.member();
    let Exported { release, lacks_v2_content } = stopped.export(arguments.program)?;
    let warning = if lacks_v2_content {
        "\nwarning: the member's API v2 keys and users were left out, because etcd 3.6 and later do not support them"
    } else {
        ""
    };
    Ok(format!("exported member {member} for etcd {release}{warning}"))
}

impl Failure {
    const fn exit(&self) -> u8 {
        match self {
            Self::Forbidden(forbidden) => forbidden.exit(),
            Self::Convert(error) => match error {
                ConvertError::InUse { .. } => 3,
                ConvertError::Damaged(_)
                | ConvertError::ShortLog { .. }
                | ConvertError::Stale { .. }
                | ConvertError::Unrepaired { .. } => 4,
                ConvertError::Space { .. } | ConvertError::Quota { .. } => 5,
                ConvertError::Version(_) => 6,
                ConvertError::Guarded { .. } => 8,
                _ => 1,
            },
        }
    }
}

impl Arguments {
    fn read(command: Command, arguments: &[String]) -> Result<Self, String> {
        let (mut data_dir, mut wal, mut program, mut quota) = (None, None, None, None);
        let mut are_all_stopped = false;
        let mut rest = arguments.iter().map(String::as_str);
        while let Some(argument) = rest.next() {
            let (name, given) = datadir::inspect::command::split_flag(argument)?;
            let slot = match (name, command) {
                ("data-dir", _) => &mut data_dir,
                ("wal-dir", _) => &mut wal,
                ("for-etcd", Command::Export) => &mut program,
                ("quota-backend-bytes", Command::Convert) => &mut quota,
                ("all-members-stopped", Command::Convert) if given.is_none() => {
                    are_all_stopped = true;
                    continue;
                }
                _ => return Err(format!("unknown flag {argument}")),
            };
            let value = given.or_else(|| rest.next()).filter(|value| !value.is_empty());
            *slot = Some(value.ok_or_else(|| format!("--{name} needs a value"))?);
        }
        let data_dir = PathBuf::from(data_dir.ok_or("--data-dir is required")?);
        let wal = wal.map_or_else(|| data_dir.join("member").join("wal"), PathBuf::from);
        let program = program.map(str::parse::<StockVersion>).transpose()?;
        let quota_bytes = quota.map_or(Ok(-1), |text| {
            let invalid =
                |_| format!("--quota-backend-bytes must be a number of bytes, not {text:?}");
            text.parse().map_err(invalid)
        })?;
        Ok(Self {
            layout: Layout::new(&data_dir, &wal),
            program: program.map(StockVersion::release),
            are_all_stopped,
            quota_bytes,
        })
    }
}
