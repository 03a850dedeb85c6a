//! Glue between the intercepted C functions and `lossy`: system calls, file descriptors and
//! `errno`.

use std::{
    ffi::c_int,
    fs::{self, File},
    io,
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use lossy::UndoLog;

/// The duration of a sync on a fast disk. A process may be killed during it.
const SYNC_TAKES: Duration = Duration::from_millis(1);

/// Makes a raw system call, bypassing the intercepted functions.
macro_rules! kernel {
    ($number:expr, $($argument:expr),+) => {
        // SAFETY: the number and arguments are those of the intercepted C function, whose caller
        // upholds its contract.
        $crate::door::outcome(unsafe { libc::syscall($number, $($argument),+) })
    };
}
pub(crate) use kernel;

/// Converts a system call's return value, taking the error from `errno`.
pub(crate) fn outcome(returned: i64) -> io::Result<i64> {
    if returned < 0 { Err(io::Error::last_os_error()) } else { Ok(returned) }
}

/// Converts a result to a C return value, setting `errno` on failure.
pub(crate) fn answer<T: TryFrom<i64>>(outcome: io::Result<i64>) -> T {
    let returned = outcome.unwrap_or_else(|error| {
        let number = error.raw_os_error().unwrap_or(libc::EIO);
        // SAFETY: the function has no preconditions.
        let errno = unsafe { libc::__errno_location() };
        // SAFETY: the C library's pointer to this thread's errno is valid.
        unsafe { *errno = number };
        -1
    });
    T::try_from(returned)
        .unwrap_or_else(|_| unreachable!("the value fits the type that the kernel returned"))
}

/// Seconds that the wall clock is ahead.
pub(crate) fn clock_ahead() -> i64 {
    static AHEAD: OnceLock<i64> = OnceLock::new();
    *AHEAD.get_or_init(|| {
        let text = std::env::var_os(lossy::CLOCK_AHEAD);
        text.and_then(|text| text.to_str()?.parse().ok()).unwrap_or(0)
    })
}

/// Counts a change or sync in the tree, and kills the process if the configured count is reached.
pub(crate) fn count() {
    static LEFT: OnceLock<AtomicI64> = OnceLock::new();
    let left = LEFT.get_or_init(|| {
        let text = std::env::var_os(lossy::KILL_AT);
        let number = text.and_then(|text| text.to_str()?.parse().ok());
        AtomicI64::new(number.unwrap_or(i64::MAX))
    });
    if left.fetch_sub(1, Ordering::Relaxed) == 1 || is_ordered() {
        // SAFETY: the function has no preconditions.
        let own = unsafe { libc::getpid() };
        // SAFETY: the function has no preconditions.
        unsafe { libc::kill(own, libc::SIGKILL) };
    }
}

/// Whether the count in the [`lossy::KILL_ORDER`] file is reached.
fn is_ordered() -> bool {
    static ORDER: OnceLock<Option<PathBuf>> = OnceLock::new();
    static DONE: AtomicI64 = AtomicI64::new(0);
    let order = ORDER.get_or_init(|| std::env::var_os(lossy::KILL_ORDER).map(PathBuf::from));
    let Some(order) = order else { return false };
    let text = fs::read_to_string(order).ok();
    let Some(number) = text.and_then(|text| text.trim().parse::<i64>().ok()) else {
        DONE.store(0, Ordering::Relaxed);
        return false;
    };
    DONE.fetch_add(1, Ordering::Relaxed) + 1 >= number
}

/// Delays a sync while the file of [`lossy::SLOW_SYNCS`] exists, and blocks it while that file
/// has content.
#[expect(clippy::disallowed_methods, reason = "a disk takes real time")]
pub(crate) fn delay_if_slow() {
    static SWITCH: OnceLock<Option<PathBuf>> = OnceLock::new();
    let switch = SWITCH.get_or_init(|| std::env::var_os(lossy::SLOW_SYNCS).map(PathBuf::from));
    while let Some(file) = switch.as_ref().and_then(|file| file.metadata().ok()) {
        std::thread::sleep(Duration::from_millis(200));
        if file.len() == 0 {
            return;
        }
    }
}

/// Simulates the duration of a file or directory sync.
#[expect(clippy::disallowed_methods, reason = "a disk takes real time")]
#[expect(clippy::unnecessary_wraps, reason = "as a system call")]
pub(crate) fn sync_takes_its_time() -> io::Result<i64> {
    std::thread::sleep(SYNC_TAKES);
    Ok(0)
}

/// The watched tree, if the environment names one.
pub(crate) fn tree() -> Option<&'static UndoLog> {
    static TREE: OnceLock<Option<UndoLog>> = OnceLock::new();
    let tree = TREE.get_or_init(|| {
        let root = PathBuf::from(std::env::var_os(lossy::ROOT)?);
        Some(UndoLog::new(root, PathBuf::from(std::env::var_os(lossy::NOTES)?)))
    });
    tree.as_ref()
}

fn handle(fd: c_int) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{fd}"))
}

/// Reopens `fd` for reading, if it is a regular file in the watched tree.
pub(crate) fn watched_file(fd: c_int) -> Option<File> {
    let handle = handle(fd);
    if !tree()?.holds(&fs::read_link(&handle).ok()?) || !fs::metadata(&handle).ok()?.is_file() {
        return None;
    }
    count();
    Some(File::open(&handle).expect("a file of the watched tree can be read"))
}

/// The path of `fd`, if it is a directory in the watched tree.
pub(crate) fn dir_of_watched(fd: c_int) -> Option<PathBuf> {
    let handle = handle(fd);
    let path = fs::read_link(&handle).ok()?;
    let is_dir = tree()?.holds(&path) && fs::metadata(&handle).ok()?.is_dir();
    if !is_dir {
        return None;
    }
    count();
    Some(path)
}

/// The offset of the next write, or `None` in append mode.
pub(crate) fn position(fd: c_int) -> Option<u64> {
    // SAFETY: it only reads the descriptor's flags.
    let flags = unsafe { libc::fcntl(fd, libc::F_GETFL) };
    if flags & libc::O_APPEND != 0 {
        return None;
    }
    // SAFETY: it only reads the current offset.
    let position = unsafe { libc::lseek64(fd, 0, libc::SEEK_CUR) };
    u64::try_from(position).ok()
}

pub(crate) fn len(count: usize) -> u64 {
    u64::try_from(count).expect("lengths fit in 64 bits")
}
