//! `etcd-manager shim DIR`: the parent of one node, which owns its exit status and its log.
//!
//! The shim reads its order from `DIR` and starts the node, or with `--adopt` takes over one whose
//! shim died. It writes the run record, copies output to the log, stops the node on SIGTERM, and
//! finally writes the exit record. It outlives the agent, and uses one thread and no async runtime.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{fs::OpenOptionsExt, process::ExitStatusExt},
    },
    path::PathBuf,
    process::{Child, ExitStatus},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail};
use base::Clock;
use disk::Disk;
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
        stat::Mode,
    },
    unistd::mkfifo,
};

use crate::{
    child::{self, Account},
    dirs::{give, make_private},
    logfile::RotatingLog,
    process::{FileStamp, ProcessId, bundles_digest, oom_kills},
    record::{ExitRecord, NodeDir, Record, RunRecord, ShimConfig, StopRecord},
};

/// Poll interval on kernels without pidfd.
const POLL_WITHOUT_PIDFD: Duration = Duration::from_millis(100);
/// Longest single wait.
const POLL_MAX: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 16 * 1024;

/// The shim's command line.
#[derive(Debug, Clone)]
pub struct ShimArguments {
    /// The node's directory within the state directory.
    pub dir: PathBuf,
    /// Take over the node of the run record instead of starting one.
    pub adopt: bool,
}

/// Runs until the node has exited and the exit is recorded.
///
/// # Errors
/// The order is unreadable, another shim holds the directory, or a record cannot be written.
pub fn run(arguments: ShimArguments, disk: &dyn Disk, clock: &dyn Clock) -> Result<()> {
    let dir = NodeDir::at(arguments.dir);
    let _lock = disk.lock(&dir.lock()).context("another shim is running for this node")?;
    let Record::Known(config) = dir.read_config(disk) else {
        bail!("cannot read the start configuration in {}", dir.root().display());
    };
    let mut requested = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGPIPE] {
        requested.add(signal);
    }
    requested.thread_block()?;
    let signals = SignalFd::with_flags(&requested, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    let log = RotatingLog::open(disk, config.log.clone()).context("open the node's log")?;
    let oom_kills_before = oom_kills();
    let started = clock.now();
    let started_at =
        if arguments.adopt { take_over(&dir, disk) } else { start(&dir, &config, disk, clock) };
    let shim = Shim { dir: &dir, config: &config, disk, clock, log, started, oom_kills_before };
    match started_at {
        Ok(node) => shim.watch(node, &signals),
        Err(error) if arguments.adopt => Err(error),
        Err(error) => {
            shim.record_end(End { spawn_error: Some(format!("{error:#}")), ..End::default() })
        }
    }
}

struct Node {
    process: ProcessId,
    /// `None` if another shim started the node, in which case its exit status is unavailable.
    child: Option<Child>,
    pidfd: Option<OwnedFd>,
    output: Option<File>,
}

fn start(dir: &NodeDir, config: &ShimConfig, disk: &dyn Disk, clock: &dyn Clock) -> Result<Node> {
    // R3: the agent removes the guard before it orders a start, so this order predates a fence.
    let guard = config.data_dir.join(disk::GUARD);
    if guard.is_file() {
        bail!("the member is fenced by a recovery: {} exists", guard.display());
    }
    let account = config.launch.user.as_deref().map(Account::find).transpose()?;
    prepare_dirs(config, disk, account.as_ref())?;
    let pipe = dir.output();
    if disk.exists(&pipe)? {
        disk.remove_file(&pipe)?;
    }
    mkfifo(&pipe, Mode::S_IRUSR | Mode::S_IWUSR).context("create the output pipe")?;
    let output = open_reader(dir)?;
    // Opened read-write, so that the node gets no SIGPIPE if its shim is killed.
    let writer = OpenOptions::new().read(true).write(true).open(&pipe)?;
    // Stamp before the spawn: a concurrent replacement then causes a needless restart instead of a
    // missed one.
    let binary = FileStamp::of(&config.launch.binary);
    let bundles = bundles_digest(&config.launch);
    let launch =
        crate::translation::for_binary(config.effective_launch(), account.as_ref(), clock, &writer);
    let child = child::spawn_node(&launch, account, &writer)?;
    drop(writer);
    let mut node = Node {
        process: ProcessId::of(i32::try_from(child.id())?)?,
        pidfd: None,
        child: Some(child),
        output: Some(output),
    };
    node.pidfd = open_pidfd(&node.process);
    let recorded = own_process().and_then(|shim| {
        let record = RunRecord {
            run: config.run,
            shim,
            process: node.process.clone(),
            launch: config.launch.clone(),
            digest: config.launch.digest(),
            binary,
            bundles,
            data_dir: config.data_dir.clone(),
            wal_dir: config.wal_dir.clone(),
            started_at_ms: base::unix_ms(clock.wall()),
        };
        dir.write_run(disk, &record)
    });
    if let Err(error) = recorded {
        // An unrecorded node could be started a second time on the same data directory, so kill it.
        node.process.signal_group(Signal::SIGKILL)?;
        return Err(error.context("write the run record"));
    }
    Ok(node)
}

fn own_process() -> Result<ProcessId> {
    Ok(ProcessId::of(i32::try_from(std::process::id())?)?)
}

fn prepare_dirs(config: &ShimConfig, disk: &dyn Disk, account: Option<&Account>) -> Result<()> {
    let is_root = nix::unistd::Uid::effective().is_root();
    for dir in std::iter::once(&config.data_dir).chain(&config.wal_dir) {
        let is_new = !disk.exists(dir)?;
        if is_new {
            make_private(disk, dir).with_context(|| format!("create {}", dir.display()))?;
        }
        // Without root the spawn itself fails, with a clearer message.
        let Some(account) = account.filter(|account| is_root && !account.is_own()) else {
            continue;
        };
        // The node may have run as another user before.
        if !give(dir, account)? && is_new {
            // The path crosses an untrusted symlink, so change only the directory that was just
            // created.
            account.chown(dir)?;
        }
    }
    Ok(())
}

fn take_over(dir: &NodeDir, disk: &dyn Disk) -> Result<Node> {
    let Record::Known(mut run) = dir.run(disk) else { bail!("cannot read the run record") };
    let process = run.process.clone();
    if !process.is_alive()? {
        bail!("the node in the run record has exited");
    }
    run.shim = own_process()?;
    dir.write_run(disk, &run)?;
    let output = open_reader(dir).ok();
    let pidfd = open_pidfd(&process);
    Ok(Node { process, child: None, pidfd, output })
}

fn open_reader(dir: &NodeDir) -> Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(nix::libc::O_NONBLOCK);
    options.open(dir.output()).context("open the output pipe")
}

fn open_pidfd(process: &ProcessId) -> Option<OwnedFd> {
    let pid = rustix::process::Pid::from_raw(process.pid)?;
    rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok()
}

/// The parts of the exit record that depend on how the run ended.
#[derive(Debug, Default)]
struct End {
    status: Option<ExitStatus>,
    spawn_error: Option<String>,
    stop: StopRecord,
}

struct Shim<'a> {
    dir: &'a NodeDir,
    config: &'a ShimConfig,
    disk: &'a dyn Disk,
    clock: &'a dyn Clock,
    log: RotatingLog<'a>,
    started: Instant,
    oom_kills_before: Option<u64>,
}

/// Progress of a stop.
#[derive(Debug, Clone, Copy)]
enum Stop {
    NotAsked,
    Until(Instant),
    Forced,
}

impl Shim<'_> {
    fn watch(mut self, mut node: Node, signals: &SignalFd) -> Result<()> {
        let mut stop = Stop::NotAsked;
        loop {
            self.wait(&node, signals, stop)?;
            while let Some(signal) = signals.read_signal()? {
                if signal.ssi_signo != Signal::SIGTERM as u32
                    && signal.ssi_signo != Signal::SIGINT as u32
                {
                    continue;
                }
                if matches!(stop, Stop::NotAsked) {
                    let timeout = Duration::from_millis(self.config.stop_timeout_ms);
                    stop = Stop::Until(self.clock.now() + timeout);
                    ignore_gone(node.process.signal(Signal::SIGTERM))?;
                }
            }
            if matches!(stop, Stop::Until(deadline) if self.clock.now() >= deadline) {
                stop = Stop::Forced;
                ignore_gone(node.process.signal_group(Signal::SIGKILL))?;
                // An adopted process need not lead a process group.
                ignore_gone(node.process.signal(Signal::SIGKILL))?;
            }
            self.drain(&mut node);
            if let Some(status) = ended(&mut node)? {
                self.drain(&mut node);
                return self.record_end(End {
                    status,
                    spawn_error: None,
                    stop: match stop {
                        Stop::NotAsked => StopRecord::NotAsked,
                        Stop::Until(_) => StopRecord::Graceful,
                        Stop::Forced => StopRecord::Forced,
                    },
                });
            }
        }
    }

    fn wait(&self, node: &Node, signals: &SignalFd, stop: Stop) -> Result<()> {
        let mut timeout = POLL_MAX;
        if let Stop::Until(deadline) = stop {
            timeout = timeout.min(deadline.saturating_duration_since(self.clock.now()));
        }
        if node.pidfd.is_none() {
            timeout = timeout.min(POLL_WITHOUT_PIDFD);
        }
        // One millisecond more: poll rounds down, and waking early would only spin.
        let millis = u16::try_from(timeout.as_millis().saturating_add(1)).unwrap_or(u16::MAX);
        let watched: Vec<BorrowedFd<'_>> = std::iter::once(signals.as_fd())
            .chain(node.pidfd.as_ref().map(AsFd::as_fd))
            .chain(node.output.as_ref().map(AsFd::as_fd))
            .collect();
        let mut watched: Vec<PollFd<'_>> =
            watched.into_iter().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        match poll(&mut watched, PollTimeout::from(millis)) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(anyhow!(error).context("wait for the node")),
        }
    }

    /// Copies pending output to the log. A failed write loses lines, but does not stop the node.
    fn drain(&mut self, node: &mut Node) {
        let mut chunk = [0; CHUNK_BYTES];
        while let Some(output) = &mut node.output {
            match output.read(&mut chunk) {
                Ok(0) => node.output = None,
                Ok(count) => drop(self.log.append(&chunk[..count])),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    }

    fn record_end(&self, end: End) -> Result<()> {
        let oom_counter_rose =
            self.oom_kills_before.zip(oom_kills()).is_some_and(|(before, after)| after > before);
        let lasted = self.clock.now().saturating_duration_since(self.started);
        let record = ExitRecord {
            run: self.config.run,
            code: end.status.and_then(|status| status.code()),
            signal: end.status.and_then(|status| status.signal()),
            spawn_error: end.spawn_error,
            stop: end.stop,
            oom_counter_rose,
            free_bytes: self.disk.free_bytes(&self.config.data_dir).ok(),
            lasted_ms: base::millis(lasted),
            ended_at_ms: base::unix_ms(self.clock.wall()),
            tail: self.log.tail(),
        };
        self.dir.write_exit(self.disk, &record).context("write the exit record")
    }
}

/// Returns `Some` once the node has exited, with its status if this shim is its parent.
fn ended(node: &mut Node) -> Result<Option<Option<ExitStatus>>> {
    match &mut node.child {
        Some(child) => Ok(child.try_wait().context("get the node's exit status")?.map(Some)),
        None => Ok((!node.process.is_alive()?).then_some(None)),
    }
}

fn ignore_gone(sent: io::Result<()>) -> io::Result<()> {
    match sent {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                || error.raw_os_error() == Some(Errno::ESRCH as i32) =>
        {
            Ok(())
        }
        other => other,
    }
}
