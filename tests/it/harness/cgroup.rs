//! Memory limits that the kernel enforces, with cgroup v1 or v2.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use nix::unistd::Pid;

/// A cgroup with a memory limit that swap does not extend. Dropping it moves the remaining processes out.
pub(crate) struct Cage(PathBuf);

impl Cage {
    /// Returns `None` without root, without a memory controller, or if swap cannot be limited.
    #[expect(clippy::disallowed_methods, reason = "a cgroup is created as a directory")]
    pub(crate) fn new(bytes: usize) -> Option<Self> {
        let name = format!("em-it-{}-{bytes}", std::process::id());
        // Under v1 the test's own limits still apply. v2 allows no limit below a cgroup with processes.
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = own.lines().find_map(|line| Some(line.split_once(":memory:")?.1));
        let v1 = format!("memory{}", own.unwrap_or_default());
        // v1 limits the sum of memory and swap, and v2 limits swap alone.
        for (root, limit, swap_limit, swap_bytes) in [
            (v1.as_str(), "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", bytes),
            ("", "memory.max", "memory.swap.max", 0),
        ] {
            let dir = Path::new("/sys/fs/cgroup").join(root).join(&name);
            // Only a mounted hierarchy enforces the limit.
            if dir.with_file_name("cgroup.procs").exists() && fs::create_dir_all(&dir).is_ok() {
                let cage = Self(dir);
                let set =
                    |file, bytes: usize| fs::write(cage.0.join(file), bytes.to_string()).is_ok();
                // A kernel without swap accounting lacks the second file.
                if set(limit, bytes) && (set(swap_limit, swap_bytes) || !has_swap()) {
                    return Some(cage);
                }
            }
        }
        None
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "writing this file moves a process into the cgroup"
    )]
    pub(crate) fn take(&self, process: Pid) -> Result<()> {
        let members = self.0.join("cgroup.procs");
        fs::write(&members, process.to_string()).with_context(|| members.display().to_string())
    }
}

fn has_swap() -> bool {
    // The first line is a header.
    fs::read_to_string("/proc/swaps").is_ok_and(|devices| devices.lines().count() > 1)
}

impl Drop for Cage {
    fn drop(&mut self) {
        // A cgroup with processes cannot be removed, and the test's processes exit only after this.
        let inside = fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default();
        let outside = self.0.with_file_name("cgroup.procs");
        for process in inside.lines() {
            #[expect(
                clippy::disallowed_methods,
                reason = "writing this file moves a process into the cgroup"
            )]
            fs::write(&outside, process).unwrap_or_default();
        }
        fs::remove_dir(&self.0).unwrap_or_default();
    }
}
