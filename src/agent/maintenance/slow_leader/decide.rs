//! Decides when leadership moves because of a slow disk. Pure.

use host::SLOW_FSYNC;
use tokio::time::{Duration, Instant};

/// Slow observations needed in a row. They span at least three measurements of the disk.
const SLOW_OBSERVATIONS: u32 = 5;
/// The target's disk must be this many times faster than the leader's, so that similar disks never trade leadership.
const ADVANTAGE: u32 = 4;
/// Minimum time between a transfer and the next attempt.
const COOL_DOWN: Duration = Duration::from_secs(5 * 60);
/// The same after a failed attempt.
const RETRY: Duration = Duration::from_secs(60);

/// A voter that answers. `contact` is passed through to the caller.
#[derive(Debug)]
pub(super) struct Voter<C> {
    pub(super) name: String,
    pub(super) is_leader: bool,
    pub(super) is_healthy: bool,
    /// Mean time of its recent log syncs; none if it wrote nothing.
    pub(super) fsync: Option<Duration>,
    pub(super) contact: C,
}

/// A leadership transfer that is due.
#[derive(Debug)]
pub(super) struct Transfer<'a, C> {
    pub(super) from: &'a Voter<C>,
    pub(super) to: &'a Voter<C>,
}

/// The hysteresis state.
#[derive(Debug, Default)]
pub(super) struct Detector {
    leader: String,
    slow_observations: u32,
    not_before: Option<Instant>,
}

impl Detector {
    /// Forgets the observations, but not the cool-down.
    pub(super) const fn reset(&mut self) {
        self.slow_observations = 0;
    }

    /// Takes one observation, and returns the transfer if one is due.
    pub(super) fn observe<'a, C>(
        &mut self,
        voters: &'a [Voter<C>],
        now: Instant,
    ) -> Option<Transfer<'a, C>> {
        let from = voters.iter().find(|voter| voter.is_leader)?;
        if self.leader != from.name {
            self.leader.clone_from(&from.name);
            self.reset();
        }
        // An interval without writes is no evidence either way.
        let slow = from.fsync?;
        if slow <= SLOW_FSYNC {
            self.reset();
            return None;
        }
        self.slow_observations = self.slow_observations.saturating_add(1);
        if self.slow_observations < SLOW_OBSERVATIONS || self.not_before.is_some_and(|at| now < at)
        {
            return None;
        }
        let limit = SLOW_FSYNC.min(slow / ADVANTAGE);
        let is_fit = |voter: &&Voter<C>| {
            voter.is_healthy && !voter.is_leader && voter.fsync.is_some_and(|it| it <= limit)
        };
        let to = voters.iter().filter(is_fit).min_by_key(|voter| voter.fsync)?;
        Some(Transfer { from, to })
    }

    /// Starts the cool-down.
    pub(super) fn note_attempt(&mut self, succeeded: bool, now: Instant) {
        self.reset();
        self.not_before = Some(now + if succeeded { COOL_DOWN } else { RETRY });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Healthy voters `n0`, `n1`, … with these sync times in milliseconds.
    fn voters(leader: usize, millis: [Option<u64>; 3]) -> Vec<Voter<()>> {
        let voter = |(at, millis): (usize, Option<u64>)| Voter {
            name: format!("n{at}"),
            is_leader: at == leader,
            is_healthy: true,
            fsync: millis.map(Duration::from_millis),
            contact: (),
        };
        millis.into_iter().enumerate().map(voter).collect()
    }

    /// The target after this many equal observations.
    fn target(
        detector: &mut Detector,
        voters: &[Voter<()>],
        times: u32,
        now: Instant,
    ) -> Option<String> {
        let targets = (0..times).map(|_| Some(detector.observe(voters, now)?.to.name.clone()));
        targets.collect::<Vec<_>>().pop().flatten()
    }

    const SLOW_FIRST: [Option<u64>; 3] = [Some(544), Some(9), Some(3)];

    #[test]
    fn only_lasting_slowness_of_one_leader_counts() {
        let (mut detector, now) = (Detector::default(), Instant::now());
        let slow = voters(0, SLOW_FIRST);
        for interruption in [voters(0, [Some(100), Some(9), Some(3)]), voters(1, SLOW_FIRST)] {
            assert_eq!(target(&mut detector, &slow, SLOW_OBSERVATIONS - 1, now), None);
            assert_eq!(target(&mut detector, &interruption, 1, now), None);
        }
        assert_eq!(target(&mut detector, &slow, SLOW_OBSERVATIONS - 1, now), None);
        assert_eq!(target(&mut detector, &voters(0, [None; 3]), 9, now), None);
        assert_eq!(target(&mut detector, &slow, 1, now).as_deref(), Some("n2"));
    }

    #[test]
    fn the_target_is_healthy_and_clearly_faster() {
        let choose = |voters: &[Voter<()>]| {
            target(&mut Detector::default(), voters, SLOW_OBSERVATIONS, Instant::now())
        };
        assert_eq!(choose(&voters(0, [Some(120), Some(90), None])), None);
        assert_eq!(choose(&voters(0, [Some(900), Some(150), Some(200)])), None);
        let mut one_unhealthy = voters(0, SLOW_FIRST);
        one_unhealthy[2].is_healthy = false;
        assert_eq!(choose(&one_unhealthy).as_deref(), Some("n1"));
    }

    #[test]
    fn attempts_are_spaced() {
        for (succeeded, pause) in [(true, COOL_DOWN), (false, RETRY)] {
            let (mut detector, now) = (Detector::default(), Instant::now());
            detector.note_attempt(succeeded, now);
            let slow = voters(0, SLOW_FIRST);
            assert_eq!(target(&mut detector, &slow, 9, now + pause / 2), None);
            assert!(target(&mut detector, &slow, 1, now + pause).is_some());
        }
    }
}
