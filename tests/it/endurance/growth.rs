//! Decides whether a series of samples keeps growing. Pure; docs/internals/endurance.md describes the rule and its sensitivity.

use std::time::Duration;

/// Shorter lifetimes consist mostly of warm-up.
const LIFETIME_MIN: Duration = Duration::from_secs(45);
/// In shorter lifetimes, slow warm-up can last beyond the first quarter.
const LIFETIME_SETTLED: Duration = Duration::from_secs(10 * 60);
const SAMPLES_PER_QUARTER_MIN: usize = 4;

/// One measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sample {
    /// Time since sampling started.
    pub(super) at: Duration,
    /// The measured process, or `None` for a resource that survives restarts, such as a directory.
    pub(super) pid: Option<u32>,
    pub(super) value: u64,
}

/// The largest rise from one quarter to the next that does not count as growth. The largest limit applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tolerance {
    pub(super) absolute: u64,
    /// Relative to the level of the second quarter.
    pub(super) percent: u64,
    /// An absolute limit that applies only to lifetimes shorter than [`LIFETIME_SETTLED`].
    pub(super) warming_up: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Steady,
    Growing,
    /// No lifetime is long enough, or has enough samples.
    Unknown,
}

/// The samples of one process, reduced to three numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lifetime {
    pub(super) length: Duration,
    /// Baselines of the second, third and fourth quarter. The first quarter is warm-up.
    pub(super) levels: [u64; 3],
    pub(super) grows: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assessment {
    pub(super) verdict: Verdict,
    /// The lifetimes that could be assessed.
    pub(super) lifetimes: Vec<Lifetime>,
}

/// Assesses each process lifetime separately, because a restart releases leaked resources. The series grows if the growing
/// lifetimes cover two thirds of the assessed time. `samples` are in time order.
pub(super) fn assess(samples: &[Sample], tolerance: Tolerance) -> Assessment {
    let processes = samples.chunk_by(|one, next| one.pid == next.pid);
    let lifetimes: Vec<Lifetime> =
        processes.filter_map(|samples| lifetime(samples, tolerance)).collect();
    let assessed: Duration = lifetimes.iter().map(|it| it.length).sum();
    let growing: Duration = lifetimes.iter().filter(|it| it.grows).map(|it| it.length).sum();
    let verdict = if lifetimes.is_empty() {
        Verdict::Unknown
    } else if growing * 3 >= assessed * 2 {
        Verdict::Growing
    } else {
        Verdict::Steady
    };
    Assessment { verdict, lifetimes }
}

fn lifetime(samples: &[Sample], tolerance: Tolerance) -> Option<Lifetime> {
    let start = samples.first()?.at;
    let length = samples.last()?.at - start;
    if length < LIFETIME_MIN {
        return None;
    }
    let level = |quarter: u32| {
        let span = start + length * quarter / 4..=start + length * (quarter + 1) / 4;
        let inside = samples.iter().filter(|sample| span.contains(&sample.at));
        baseline(inside.map(|sample| sample.value).collect())
    };
    let levels = [level(1)?, level(2)?, level(3)?];
    let warming_up = if length < LIFETIME_SETTLED { tolerance.warming_up } else { 0 };
    let allowed = tolerance.absolute.max(levels[0] * tolerance.percent / 100).max(warming_up);
    // A single rise is a change of role or a cache that has filled.
    let grows = levels.windows(2).all(|pair| pair[1] > pair[0] + allowed);
    Some(Lifetime { length, levels, grows })
}

/// The tenth percentile. A leak raises it, whereas bursts of work only raise the peaks. Unlike the minimum, it ignores brief dips.
fn baseline(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    (values.len() >= SAMPLES_PER_QUARTER_MIN).then(|| values[values.len() / 10])
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const COUNT: Tolerance = Tolerance { absolute: 1, percent: 0, warming_up: 0 };

    /// One sample per second of a process that is restarted every `lifetime` seconds. `value` gets the age of the process.
    fn restarted(seconds: u32, lifetime: u32, mut value: impl FnMut(u64) -> u64) -> Vec<Sample> {
        let sample = |second: u32| Sample {
            at: Duration::from_secs(second.into()),
            pid: Some(second / lifetime),
            value: value((second % lifetime).into()),
        };
        (0..seconds).map(sample).collect()
    }

    fn verdict(seconds: u32, value: impl FnMut(u64) -> u64) -> Verdict {
        assess(&restarted(seconds, seconds, value), COUNT).verdict
    }

    #[test]
    fn a_leak_grows_and_a_longer_run_finds_a_slower_one() {
        assert_eq!(verdict(61, |second| 40 + second), Verdict::Growing);
        assert_eq!(verdict(61, |second| 40 + second / 7), Verdict::Growing);
        assert_eq!(verdict(61, |second| 40 + second / 200), Verdict::Steady);
        assert_eq!(verdict(1801, |second| 40 + second / 200), Verdict::Growing);
    }

    #[test]
    fn a_sawtooth_is_steady_in_every_phase_unless_its_baseline_rises() {
        for period in 2..=15 {
            for phase in 0..period {
                let tooth = |second: u64| (second + phase) % period * 100 / period;
                assert_eq!(verdict(61, tooth), Verdict::Steady, "{period} s from {phase}");
                let leaking = |second| tooth(second) + 2 * second;
                assert_eq!(verdict(61, leaking), Verdict::Growing, "{period} s from {phase}");
            }
        }
    }

    #[test]
    fn a_warm_up_that_reaches_a_plateau_in_the_first_half_is_steady() {
        for end in 1..=30 {
            assert_eq!(verdict(61, |second| 100 * second.min(end)), Verdict::Steady, "{end} s");
        }
    }

    #[test]
    fn a_single_step_is_steady_whenever_it_happens() {
        for step in 0..61 {
            assert_eq!(verdict(61, |second| 100 * u64::from(second > step)), Verdict::Steady);
        }
    }

    #[test]
    fn noise_neither_looks_like_a_leak_nor_hides_one() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut noise = || {
                let burst = if random.random_ratio(1, 5) { random.random_range(0..500) } else { 0 };
                random.random_range(20..24) + burst
            };
            assert_eq!(verdict(61, |_| noise()), Verdict::Steady, "seed {seed}");
            assert_eq!(verdict(61, |second| noise() + second), Verdict::Growing, "seed {seed}");
        }
    }

    #[test]
    fn brief_dips_do_not_hide_a_leak() {
        let leak = |second: u64| if second % 150 < 6 { 0 } else { second };
        assert_eq!(verdict(1801, leak), Verdict::Growing);
    }

    #[test]
    fn restarts_do_not_hide_a_leak() {
        let mut samples = restarted(1800, 60, |age| age);
        let assessment = assess(&samples, COUNT);
        assert_eq!((assessment.verdict, assessment.lifetimes.len()), (Verdict::Growing, 30));
        for sample in &mut samples {
            sample.pid = None;
        }
        assert_eq!(assess(&samples, COUNT).verdict, Verdict::Steady, "as one lifetime");
    }

    #[test]
    fn one_growing_lifetime_among_several_is_not_a_leak() {
        let mut samples = restarted(180, 60, |age| age);
        for sample in &mut samples[60..] {
            sample.value = 7;
        }
        assert_eq!(assess(&samples, COUNT).verdict, Verdict::Steady);
    }

    #[test]
    fn the_tolerance_scales_with_the_level() {
        let tolerance = Tolerance { percent: 10, ..COUNT };
        let from = |base: u64| assess(&restarted(61, 61, |age| base + age), tolerance).verdict;
        assert_eq!((from(100), from(1000)), (Verdict::Growing, Verdict::Steady));
    }

    #[test]
    fn a_slow_warm_up_is_tolerated_only_in_a_young_process() {
        let tolerance = Tolerance { warming_up: 500, ..COUNT };
        let after = |seconds| assess(&restarted(seconds, seconds, |age| age), tolerance).verdict;
        assert_eq!((after(61), after(1801)), (Verdict::Steady, Verdict::Growing));
    }

    #[test]
    fn too_little_evidence_is_unknown_rather_than_steady() {
        assert_eq!(assess(&[], COUNT).verdict, Verdict::Unknown);
        assert_eq!(assess(&restarted(600, 30, |_| 1), COUNT).verdict, Verdict::Unknown);
        let mut samples = restarted(61, 61, |_| 1);
        samples.drain(29..44);
        assert_eq!(assess(&samples, COUNT).verdict, Verdict::Unknown, "a quarter has no samples");
    }
}
