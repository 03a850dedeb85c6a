//! Process metrics from /proc: memory, file descriptors, start time and CPU. Unreadable values are
//! omitted.

use std::fs;

use super::page::Page;

/// The unit of times in /proc on Linux (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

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
    if let Some(limit) = address_space_max() {
        page.gauge("process_virtual_memory_max_bytes", limit);
    }
    if let Ok(status) = fs::read_to_string("/proc/self/status") {
        for (field, name) in [
            ("VmRSS:", "process_resident_memory_bytes"),
            ("VmSize:", "process_virtual_memory_bytes"),
        ] {
            if let Some(kib) = kib_of(&status, field) {
                page.gauge(name, kib * 1024);
            }
        }
    }
    if let (Ok(own), Ok(machine)) =
        (fs::read_to_string("/proc/self/stat"), fs::read_to_string("/proc/stat"))
        && let Some((start, cpu)) = times(&own, &machine)
    {
        page.gauge("process_start_time_seconds", start);
        page.counter_seconds("process_cpu_seconds_total", cpu);
    }
}

/// How many files this process may have open.
pub(super) fn files_max() -> Option<u64> {
    soft_limit(&fs::read_to_string("/proc/self/limits").ok()?, "Max open files")
}

fn address_space_max() -> Option<u64> {
    soft_limit(&fs::read_to_string("/proc/self/limits").ok()?, "Max address space")
}

/// Parses a soft limit. As in the Go Prometheus client, "unlimited" becomes the maximum value.
fn soft_limit(limits: &str, name: &str) -> Option<u64> {
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    match line.split_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        limit => limit.parse().ok(),
    }
}

fn kib_of(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find(|line| line.starts_with(field))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// The start time in Unix seconds, and the CPU time in seconds.
fn times(own: &str, machine: &str) -> Option<(f64, f64)> {
    let fields: Vec<&str> = own.rsplit_once(") ")?.1.split(' ').collect();
    let number = |at: usize| fields.get(at)?.parse::<f64>().ok();
    let cpu = (number(11)? + number(12)?) / TICKS_PER_SECOND;
    let boot: f64 = machine.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    Some((boot + number(19)? / TICKS_PER_SECOND, cpu))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let limits = "Limit  Soft\nMax open files            1024                 4096  files\nMax address space         unlimited            unlimited            bytes\n";
        assert_eq!(soft_limit(limits, "Max open files"), Some(1024));
        assert_eq!(soft_limit(limits, "Max address space"), Some(u64::MAX));
        assert_eq!(soft_limit(limits, "Max stack size"), None);
        assert_eq!(kib_of("VmSize:  7 kB\nVmRSS:\t  42 kB\n", "VmRSS:"), Some(42));
        let own = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 0 0 0 0 300 0";
        assert_eq!(times(own, "cpu 1\nbtime 1000\n"), Some((1003.0, 2.0)));
    }
}
