//! Process metrics: memory, file descriptors, start time and CPU. Unreadable values are omitted.

use std::{fs, time::Duration};

use nix::sys::resource::{Resource, getrlimit};
use procfs::{FromRead as _, process::Stat};

use super::page::Page;

/// Adds the `process_*` metrics.
pub(super) fn add(page: &mut Page) {
    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        let used = files.count();
        page.gauge("process_open_fds", used);
        page.gauge("os_fd_used", used);
    }
    if let Some(limit) = files_max() {
        page.gauge("process_max_fds", limit);
        page.gauge("os_fd_limit", limit);
    }
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_AS) {
        page.gauge("process_virtual_memory_max_bytes", limit);
    }
    let Ok(stat) = Stat::from_file("/proc/self/stat") else { return };
    let time = |ticks: u64| Duration::from_millis(ticks * 1000 / procfs::ticks_per_second());
    page.gauge("process_resident_memory_bytes", stat.rss * procfs::page_size());
    page.gauge("process_virtual_memory_bytes", stat.vsize);
    if let Ok(boot) = procfs::boot_time_secs() {
        let start = Duration::from_secs(boot) + time(stat.starttime);
        page.gauge("process_start_time_seconds", start.as_secs_f64());
    }
    page.counter_seconds("process_cpu_seconds_total", time(stat.utime + stat.stime).as_secs_f64());
}

/// How many files this process may have open.
pub(super) fn files_max() -> Option<u64> {
    getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft)
}
