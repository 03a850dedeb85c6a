//! The fuzz target `rescue`. An input is a list of edits to the files of a small member. Each has four
//! bytes: a kind, a page, and two arguments. Most edits hit page headers and tables of elements.

use std::sync::LazyLock;

use fuzzer::Outcome;

use super::{Files, pager::PAGE, run, workload::History};
use crate::{RescueError, Verdict};

static MEMBER: LazyLock<(Vec<u8>, Vec<u8>)> = LazyLock::new(|| {
    let history = History::new(3, 36);
    (history.databases[0].last().unwrap().1.clone(), history.log(0, 16))
});

#[test]
fn rescue_reaches_a_verdict_and_writes_a_valid_file() {
    fuzzer::run("rescue", target);
}

fn target(input: &[u8]) -> Outcome {
    let (mut database, mut log) = MEMBER.clone();
    for &[kind, page, first, second] in input.as_chunks().0 {
        let file = if kind % 4 == 3 { &mut log } else { &mut database };
        let length = file.len();
        let [start, other] = [page, first].map(|it| usize::from(it) % length.div_ceil(PAGE) * PAGE);
        let far = (start + usize::from(u16::from_le_bytes([first, second])) % PAGE) % length;
        match kind / 4 % 8 {
            0..3 => file[(start + usize::from(first) % 128) % length] = second,
            3 => file[far] ^= 1 << (kind >> 5),
            4 => file[far..length.min(far + 8)].fill(0xff),
            5 => file[start..length.min(start + PAGE)].fill(0),
            // The page keeps its number.
            6 if start.max(other) + PAGE <= length => {
                file.copy_within(other + 8..other + PAGE, start + 8);
            }
            _ => file.truncate(far + 1),
        }
    }
    match run(&[Files { database, log: Some(log) }]) {
        Ok((report, _)) => Outcome::accepted_if(report.verdict == Verdict::Complete),
        // The first bytes can turn into those of a compressed file.
        Err(RescueError::Source { .. }) => Outcome::Refused,
        Err(error) => panic!("{error:?}"),
    }
}
