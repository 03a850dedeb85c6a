//! Decides how many applied entries stay in memory for slow followers, by their number and size.

use std::collections::VecDeque;

/// Sizes are tracked in segments of this many bytes.
const SEGMENT_BYTES: usize = 16 << 20;
/// The size limit grows with the configured number of entries: 256 MiB for the default of 5,000.
const ENTRIES_PER_SEGMENT: u64 = 312;
const SEGMENTS_MIN: u64 = 16;
/// While a follower installs a snapshot, the log may have this many times its usual size, and this
/// many entries.
const CATCH_UP_FACTOR: usize = 4;
const CATCH_UP_ENTRIES_MAX: u64 = 1_000_000;

/// The applied entries of the in-memory log.
#[derive(Debug)]
pub(super) struct LogWindow {
    entries_kept: u64,
    segments_kept: usize,
    /// The log starts after this index.
    compacted: u64,
    /// The last index of each full segment, oldest first.
    segment_ends: VecDeque<u64>,
    /// The size of the entries after the last full segment.
    tail_bytes: usize,
}

impl LogWindow {
    /// An empty log after `compacted`. `catch_up_entries` is `--snapshot-catchup-entries`.
    pub(super) fn new(compacted: u64, catch_up_entries: u64) -> Self {
        let segments = SEGMENTS_MIN.max(catch_up_entries / ENTRIES_PER_SEGMENT);
        Self {
            // Keep at least one entry, or every lost message would cost the follower a snapshot.
            entries_kept: catch_up_entries.max(1),
            segments_kept: usize::try_from(segments).unwrap_or(usize::MAX),
            compacted,
            segment_ends: VecDeque::new(),
            tail_bytes: 0,
        }
    }

    pub(super) const fn compacted(&self) -> u64 {
        self.compacted
    }

    /// Records an applied entry.
    pub(super) fn push(&mut self, index: u64, bytes: usize) {
        self.tail_bytes += bytes;
        if self.tail_bytes >= SEGMENT_BYTES {
            self.tail_bytes = 0;
            self.segment_ends.push_back(index);
        }
    }

    /// The index through which the log should be discarded, if it exceeds a limit.
    pub(super) fn excess(&self, applied: u64) -> Option<u64> {
        let is_long = applied - self.compacted > self.entries_kept.saturating_mul(2);
        let by_size = self.segment_ends.iter().nth_back(self.segments_kept).copied();
        is_long.then(|| applied - self.entries_kept).max(by_size)
    }

    /// Whether the log must be shortened even if a follower needs it after a snapshot.
    pub(super) fn is_full(&self, applied: u64) -> bool {
        applied - self.compacted >= CATCH_UP_ENTRIES_MAX
            || self.segment_ends.len() >= self.segments_kept.saturating_mul(CATCH_UP_FACTOR)
    }

    /// Records that the entries through `index` were discarded.
    pub(super) fn discard(&mut self, index: u64) {
        self.compacted = index;
        self.segment_ends.retain(|end| *end > index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fewest and the most entries in a log that receives entries of one size.
    fn lengths(catch_up_entries: u64, entry_bytes: usize) -> (u64, u64) {
        let mut window = LogWindow::new(0, catch_up_entries);
        let (mut fewest, mut most) = (u64::MAX, 0);
        for index in 1..50_000 {
            window.push(index, entry_bytes);
            most = most.max(index - window.compacted());
            if let Some(through) = window.excess(index) {
                window.discard(through);
                fewest = fewest.min(index - through);
            }
        }
        (fewest, most)
    }

    #[test]
    fn a_catch_up_retains_a_limited_number_and_size() {
        for (bytes, expected) in [(100, 1_000_000), (1 << 20, 1024)] {
            let mut window = LogWindow::new(0, 5000);
            let full = (1..2_000_000).find(|index| {
                window.push(*index, bytes);
                window.is_full(*index)
            });
            assert_eq!(full, Some(expected));
        }
    }

    #[test]
    fn small_entries_are_limited_by_number() {
        assert_eq!(lengths(5000, 16 << 10), (5000, 10_001));
        assert_eq!(lengths(0, 100), (1, 3));
    }

    #[test]
    fn large_entries_are_limited_by_a_size_that_follows_the_setting() {
        assert_eq!(lengths(5000, 1 << 20), (256, 272));
        assert_eq!(lengths(1000, 1 << 20), (256, 272));
        assert_eq!(lengths(20_000, 1 << 20), (1024, 1040));
    }
}
