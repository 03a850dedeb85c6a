//! The entry points of the simulator.

use std::{collections::BTreeMap, ops::Range};

use host::problem::AdvisedCommand;

use super::{
    Report, Script,
    advice::DEAD_END,
    operator::Withheld,
    preparation::{Fault, Moment},
    removal::UNRECORDED,
    run, run_script, run_without,
    storage::excuses::Tally,
    world::BUILT_LATE,
};

/// The largest share of assertions that faults may excuse.
const EXCUSED_PERCENT_MAX: f64 = 5.0;

/// A failure shows this many lines of its history.
const HISTORY_LINES: usize = 30;

/// The quick run must reach each of these, or its checks would pass without having been tested.
const REQUIRED_COVERAGE: [&str; 15] = [
    "automatic recovery",
    "automatic replacement",
    "failed recovery",
    "manual recovery",
    "new leader during a drain",
    "new leader during a recovery",
    "new leader during a step",
    "prepared data",
    "reboot of all hosts",
    "recovery with pending settings",
    "replacement with pending settings",
    "restore",
    "rollback",
    "suspended drain",
    "transfer by preference",
];

pub(super) fn variable(name: &str) -> Option<u64> {
    Some(std::env::var_os(name)?.to_str()?.parse().expect("a number"))
}

/// The sum of several runs.
#[derive(Default)]
struct Results {
    /// The number of runs that reached each situation.
    coverage: BTreeMap<&'static str, u32>,
    tally: Tally,
    failures: Vec<String>,
    seeds: Vec<u64>,
}

impl Results {
    fn add(&mut self, seed: u64, report: Report) {
        self.seeds.push(seed);
        if let Some(text) = report.violation {
            let last = &report.trace[report.trace.len().saturating_sub(HISTORY_LINES)..];
            let last = last.join("\n");
            self.failures.push(format!("SIM_SEED={seed}: {text}\nthe last events:\n{last}"));
        }
        for (kind, (due, excused)) in report.tally {
            let sum = self.tally.entry(kind).or_default();
            *sum = (sum.0 + due, sum.1 + excused);
        }
        for situation in report.coverage {
            *self.coverage.entry(situation).or_default() += 1;
        }
    }

    fn finish(self) {
        let Self { coverage, tally, failures, seeds } = self;
        println!("{} seeds: {coverage:#?}", seeds.len());
        let (due, excused) = tally.values().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        let percent = 100.0 * f64::from(excused) / f64::from(due.max(1));
        if due > 0 {
            println!("{excused} of {due} assertions were excused ({percent:.1}%): {tally:?}");
        }
        assert!(
            failures.is_empty(),
            "to replay a seed, see docs/internals/testing.md:\n{}",
            failures.join("\n")
        );
        // One fault can dominate a few runs.
        assert!(
            seeds.len() < 5 || percent <= EXCUSED_PERCENT_MAX,
            "faults have excused {percent:.1}% of the assertions"
        );
    }
}

/// Prints the history if there is only one seed.
pub(super) fn check(run: fn(u64) -> Report, seeds: Range<u64>) {
    let mut results = Results::default();
    for seed in seeds.clone() {
        let report = run(seed);
        if seeds.end - seeds.start == 1 {
            println!("{}", report.trace.join("\n"));
        }
        results.add(seed, report);
    }
    results.finish();
}

/// Runs `count` of the seeds, and then further ones until each situation has occurred. `SIM_SEED`
/// replaces them.
pub(super) fn require(
    run: fn(u64) -> Report,
    seeds: impl Iterator<Item = u64>,
    count: usize,
    situations: &[&str],
) {
    if let Some(seed) = variable("SIM_SEED") {
        return check(run, seed..seed + variable("SIM_COUNT").unwrap_or(1));
    }
    let mut results = Results::default();
    let missing = |results: &Results| {
        Vec::from_iter(situations.iter().filter(|it| !results.coverage.contains_key(**it)))
    };
    // Any change to the agents changes the runs, so a rare situation may need further seeds.
    for seed in seeds.take(8 * count) {
        let is_decided = missing(&results).is_empty() || !results.failures.is_empty();
        if results.seeds.len() >= count && is_decided {
            break;
        }
        results.add(seed, run(seed));
        println!("not reached after seed {seed}: {:?}", missing(&results));
    }
    let missing = missing(&results);
    results.finish();
    assert!(missing.is_empty(), "no schedule reached: {missing:?}");
}

#[test]
fn schedules_are_safe_and_converge() {
    require(run, 0.., 50, &REQUIRED_COVERAGE);
}

#[test]
fn missing_advice_fails_a_schedule_r19() {
    let kinds: [(&str, Withheld); 3] = [
        ("apply", |it| matches!(it, AdvisedCommand::Apply { .. })),
        ("recover", |it| matches!(it, AdvisedCommand::Recover { .. })),
        ("undrain", |it| matches!(it, AdvisedCommand::Undrain { .. })),
    ];
    for (kind, withheld) in kinds {
        let depends_on_it = |seed| {
            let Report { violation, coverage, .. } = run_without(seed, withheld);
            violation.is_some() && coverage.contains(DEAD_END) && run(seed).violation.is_none()
        };
        assert!((0..250).any(depends_on_it), "no schedule needs the advice to {kind}");
    }
}

#[test]
fn a_prepared_restore_is_safe_after_a_fault_in_any_phase_r23() {
    let margin = lineage::REVISION_MARGIN;
    // The last two columns: whether the restore completes, and whether it builds data after fencing.
    for (moment, fault, completes, rebuilds) in [
        (Moment::Building, Fault::Writes(margin), true, false),
        (Moment::Building, Fault::Writes(5 * margin), true, true),
        (Moment::Testing, Fault::LeaderCrash, false, false),
        (Moment::Building, Fault::LeaderCrash, false, false),
        (Moment::Prepared, Fault::LeaderCrash, false, false),
        (Moment::Fencing, Fault::LeaderCrash, true, true),
        (Moment::Switching, Fault::LeaderCrash, true, true),
        (Moment::Building, Fault::LostHost, false, false),
        (Moment::Fencing, Fault::LostHost, true, true),
    ] {
        for seed in 0..3 {
            let Report { violation, coverage, .. } =
                run_script(seed, |_| false, Script::Restore(moment, fault));
            let found = (violation, coverage.contains("restore"), coverage.contains(BUILT_LATE));
            assert_eq!(found, (None, completes, rebuilds), "{fault:?} in {moment:?}, seed {seed}");
        }
    }
}

#[test]
fn advice_repairs_a_quorum_that_is_lost_during_a_removal_r19() {
    require(|seed| run_script(seed, |_| false, Script::Removal), 0.., 10, &[UNRECORDED]);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    check_replay(run, 0..5);
}

pub(super) fn check_replay(run: fn(u64) -> Report, seeds: Range<u64>) {
    for seed in seeds {
        let [first, second] = [(); 2].map(|()| run(seed).trace);
        let difference = first.iter().zip(&second).find(|(first, second)| first != second);
        assert_eq!((difference, first.len()), (None, second.len()), "seed {seed}");
    }
}

#[test]
fn soak_schedules_are_safe_and_converge() {
    const COUNT: u64 = 3000;
    let first = variable("PROPTEST_RNG_SEED").unwrap_or(0) % (1 << 32) * COUNT;
    check(run, first..first + COUNT);
}

#[test]
fn soak_the_same_seed_gives_the_same_run() {
    check_replay(run, 0..150);
}
