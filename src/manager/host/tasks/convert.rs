//! `Task::Convert`: stops a node and gives its data the format of another binary, with
//! `etcd-node convert` or `etcd-node export`. Either command commits with one rename, so the task can
//! be repeated after a crash at any point.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::{Clock, ErrorChain, flags::parse_bool, versions::Program};
use plan::DataFormat;
use spec::DataPaths;
use supervise::{
    NodeDir, Record, ShimConfig,
    child::{self, Account},
};

use crate::{
    host::Host,
    observe::compatibility,
    start_error::StartError,
    storage::{data_dir, node_records},
    tasks::error::TaskError,
};

/// Time limit for one conversion.
pub const CONVERSION_MAX: Duration = Duration::from_secs(60 * 60);
const POLL: Duration = Duration::from_millis(20);
/// The command's output, in the node's state directory.
const LOG: &str = "conversion.log";
/// Limit on the output that is quoted in an error.
const QUOTED_CHARS_MAX: usize = 1000;

/// Converts the data for the binary of `config`. Changes nothing if it has that format already.
pub(super) async fn convert(host: &Arc<Host>, config: &ShimConfig) -> Result<String, TaskError> {
    let (name, launch, paths) = (&config.node, &config.launch, config.paths());
    let next = host.programs.program(launch.user.as_deref(), true, &launch.binary).await;
    let next = next.ok_or_else(|| TaskError::UnknownProgram { binary: launch.binary.clone() })?;
    let node = host.node(name).ok_or_else(|| TaskError::NotSupervised { node: name.clone() })?;
    node.supervisor.stop().await?;
    let disk = &*host.settings.disk;
    let desired = if next.is_ours { DataFormat::EtcdNode } else { DataFormat::Stock };
    if data_dir::format_of(disk, &paths.data_dir) == Some(desired) {
        return Ok(format!("the data of {name} needs no conversion"));
    }
    keep_record_for_stock(host, config)?;
    // R3, R17: data that may not be started is not converted either.
    host.admit(config)?;
    let enable_v2 = launch.environment.get("ETCD_ENABLE_V2");
    if next.is_ours && enable_v2.is_none_or(|value| parse_bool(value) != Ok(true)) {
        refuse_v2_keys(host, &paths).await?;
    }
    let files = NodeDir::of(&host.settings.state_dir, name);
    // The files belong to the user of the last run.
    let user = match files.run(disk) {
        Record::Known(run) => run.launch.user,
        Record::Absent | Record::Unreadable(_) => launch.user.clone(),
    };
    let runs = (launch.binary.as_path(), launch.user.as_deref());
    let program = compatibility::converter(&host.settings, &host.programs, name, runs, true).await;
    let mut arguments = arguments(next, &paths);
    if next.is_ours {
        let quota = launch.environment.get("ETCD_QUOTA_BACKEND_BYTES");
        let quota = quota.map_or(Some(0), |bytes| bytes.parse::<i64>().ok());
        arguments.extend(quota.map(|bytes| format!("--quota-backend-bytes={bytes}")));
    }
    let command = Command {
        program,
        arguments,
        account: user.as_deref().map(Account::find).transpose()?.filter(|it| !it.is_own()),
        log: files.root().join(LOG),
    };
    let clock = host.settings.clock.clone();
    let ran = tokio::task::spawn_blocking(move || command.run(&*clock)).await?;
    ran.map_err(|error| TaskError::Conversion { node: name.clone(), reason: error.to_string() })?;
    keep_record_for_stock(host, config)?;
    let archive = paths.data_dir.join("member/archive");
    Ok(format!("converted; the previous database of {name} is archived in {}", archive.display()))
}

/// Prepares a start on existing data: refuses a binary that would convert the data outside of a
/// plan, and completes an export that was interrupted.
pub(super) async fn before_start(host: &Host, config: &ShimConfig) -> Result<(), TaskError> {
    // After a drain, the leader agent assumes the previous program, which may no longer be usable.
    if host.control.state().keeps_program(&config.node)
        && data_dir::format_of(&*host.settings.disk, &config.data_dir) == Some(DataFormat::EtcdNode)
        && host.programs.is_ours(config.launch.user.as_deref(), &config.launch.binary).await
            == Some(false)
    {
        return Err(StartError::Unconverted.into());
    }
    if data_dir::format_of(&*host.settings.disk, &config.data_dir) != Some(DataFormat::Stock) {
        return Ok(());
    }
    let launch = &config.launch;
    if host.programs.is_ours(launch.user.as_deref(), &launch.binary).await == Some(true) {
        return Err(StartError::Unconverted.into());
    }
    keep_record_for_stock(host, config)
}

/// Replaces the record of an `etcd-node` with that of a stock etcd, once its data has been exported.
fn keep_record_for_stock(host: &Host, config: &ShimConfig) -> Result<(), TaskError> {
    let (disk, root, dir) = (&host.settings.disk, &host.settings.records, &config.data_dir);
    if data_dir::format_of(&**disk, dir) != Some(DataFormat::Stock) {
        return Ok(());
    }
    let _lock = host.stock_lock.lock();
    let state = host.control.state();
    let verdict = node_records::record_verdict(disk, root, state.lineage(), &config.node, dir);
    if let Some(refusal) = verdict.and_then(|verdict| verdict.forbids()) {
        return Err(StartError::from(refusal).into()); // R3, R13, R17
    }
    let member = host.stock_member(&state, &config.node, config.paths());
    let member = member.ok_or(StartError::NotBootstrapped)?;
    Ok(member.inherit(root, &config.node)?)
}

/// The plan has checked the running member, but a client may have written a key since.
async fn refuse_v2_keys(host: &Host, paths: &DataPaths) -> Result<(), TaskError> {
    let scan = compatibility::v2_scan(&host.settings, paths.clone());
    let found = tokio::task::spawn_blocking(scan).await?;
    let found = found.map_err(|error| TaskError::V2Unknown(ErrorChain(&error).to_string()))?;
    if found.keys > 0 {
        return Err(TaskError::V2Keys { examples: found.examples });
    }
    Ok(())
}

fn arguments(next: Program, paths: &DataPaths) -> Vec<String> {
    let mut arguments = if next.is_ours {
        // The plan stops a cluster of 3.3 as a whole. Later releases ignore the flag.
        vec!["convert".to_owned(), "--all-members-stopped".to_owned()]
    } else {
        vec!["export".to_owned(), format!("--for-etcd={}", next.version)]
    };
    arguments.push(format!("--data-dir={}", paths.data_dir.display()));
    arguments.extend(paths.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
    arguments
}

/// One run of `etcd-node`, owned so that it can move to a blocking thread.
struct Command {
    program: PathBuf,
    arguments: Vec<String>,
    account: Option<Account>,
    log: PathBuf,
}

impl Command {
    /// The process is killed if the agent exits, so it cannot overlap with a later attempt.
    fn run(self, clock: &dyn Clock) -> io::Result<()> {
        let Self { program, arguments, account, log } = self;
        let mut process =
            child::spawn_tool_in(Path::new("/"), account, &program, &arguments, &log)?;
        let deadline = clock.now() + CONVERSION_MAX;
        let status = loop {
            if let Some(status) = process.try_wait()? {
                break status;
            }
            if clock.now() >= deadline {
                process.kill()?;
                process.wait()?;
                let text = format!("it did not finish within {CONVERSION_MAX:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            clock.sleep(POLL);
        };
        if status.success() {
            return Ok(());
        }
        // The log may be on the disk that is full, and then is empty.
        let output = fs::read_to_string(&log).unwrap_or_default();
        let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
        let output: String = output.chars().take(QUOTED_CHARS_MAX).collect();
        Err(io::Error::other(format!("{} ({status}): {output}", program.display())))
    }
}
