//! The agent's threads share one malloc arena, so memory that one backup has freed serves the next.

use std::fs;

use anyhow::{Context, Result};

use crate::harness::manager::Managed;

/// glibc aligns every arena except the main one to this size, and reserves that much address space for it.
const ARENA_BYTES: u64 = 64 << 20;

#[test]
fn backups_leave_no_per_thread_arenas_in_the_agent() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = \"backups\"\nverify = false\n")?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["backup", "create"], 0)?;
    let pid = managed.status()?["agent"]["pid"].as_u64().context("the agent's pid")?;
    let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let arenas: Vec<&str> = maps.lines().filter(|line| is_arena_reserve(line)).collect();
    assert_eq!(arenas, [""; 0]);
    Ok(())
}

/// Whether a line of `/proc/PID/maps` is the unused rest of an arena: large, inaccessible, and ending on the alignment.
fn is_arena_reserve(line: &str) -> bool {
    let Some((range, _)) = line.split_once(" ---p ") else { return false };
    let bounds: Vec<u64> = range.split('-').flat_map(|it| u64::from_str_radix(it, 16)).collect();
    matches!(bounds[..], [start, end] if end % ARENA_BYTES == 0 && end - start > ARENA_BYTES / 2)
}
