//! Decides when leadership moves and to whom: by health, then disk speed, then preference. Pure.

use std::{cmp::Reverse, collections::BTreeMap};

use host::SLOW_FSYNC;
use spec::LeaderPreference;
use tokio::time::{Duration, Instant};

/// Slow observations needed in a row. They span at least three measurements of the disk.
const SLOW_OBSERVATIONS: u32 = 7;
/// The target's disk must be this many times faster than the leader's, so that similar disks never trade leadership.
const ADVANTAGE: u32 = 4;
/// Minimum time between a transfer and the next attempt.
const COOL_DOWN: Duration = Duration::from_secs(5 * 60);
/// The same after a failed attempt.
const RETRY: Duration = Duration::from_secs(60);
/// For a preference, the target must have been healthy and caught up, and the leader in office, for this long.
const STEADY: Duration = Duration::from_secs(60);
/// R16: the cool-down of a preferred target doubles with each attempt, at most this many times.
const DOUBLINGS_MAX: u32 = 6;
/// A member that leads for this long is cleared of its earlier attempts.
const PROVEN: Duration = Duration::from_secs(60 * 60);

/// A voter that answers. `contact` is passed through to the caller.
#[derive(Debug)]
pub(super) struct Voter<C> {
    pub(super) name: String,
    pub(super) is_leader: bool,
    pub(super) is_healthy: bool,
    pub(super) preference: LeaderPreference,
    pub(super) applied: u64,
    /// Mean time of its recent log syncs; none if it wrote nothing.
    pub(super) fsync: Option<Duration>,
    pub(super) contact: C,
}

/// A leadership transfer that is due.
#[derive(Debug)]
pub(super) struct Transfer<'a, C> {
    pub(super) from: &'a Voter<C>,
    pub(super) to: &'a Voter<C>,
    pub(super) cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    SlowDisk,
    Preference,
}

/// The attempts to make one member the leader by preference.
#[derive(Debug)]
struct Backoff {
    doublings: u32,
    until: Instant,
}

/// The recent history of a voter.
#[derive(Debug, Clone, Copy, Default)]
struct Record {
    /// The last measurement, because an interval without writes does not clear a slow disk.
    fsync: Option<Duration>,
    /// Since when it has been healthy and caught up, with an adequate disk.
    fit_since: Option<Instant>,
}

/// The hysteresis state.
#[derive(Debug, Default)]
pub(super) struct Detector {
    /// The leader, and when it was first observed.
    leader: Option<(String, Instant)>,
    /// The leader's applied index in the last two observations. A voter that has reached the older
    /// one is caught up, because the hosts probe their members at different times.
    applied: [u64; 2],
    slow_observations: u32,
    records: BTreeMap<String, Record>,
    backoffs: BTreeMap<String, Backoff>,
    not_before: Option<Instant>,
}

impl Detector {
    /// Notes a gap in the observations. The cool-down and the back-offs continue.
    pub(super) fn suspend(&mut self) {
        (self.leader, self.applied) = (None, [0; 2]);
        for record in self.records.values_mut() {
            record.fit_since = None;
        }
    }

    /// Takes one observation, and returns the transfer if one is due.
    pub(super) fn observe<'a, C>(
        &mut self,
        voters: &'a [Voter<C>],
        now: Instant,
    ) -> Option<Transfer<'a, C>> {
        self.records = voters.iter().map(|it| (it.name.clone(), self.record(it, now))).collect();
        let from = voters.iter().find(|voter| voter.is_leader)?;
        let tenure = self.track_leader(from, now);
        if self.not_before.is_some_and(|at| now < at) {
            return None;
        }
        let is_steady = |voter: &Voter<C>| {
            let since = self.records.get(&voter.name).and_then(|it| it.fit_since);
            since.is_some_and(|since| now >= since + STEADY)
                && self.backoffs.get(&voter.name).is_none_or(|it| now >= it.until)
        };
        let slow = from.fsync.filter(|_| self.slow_observations >= SLOW_OBSERVATIONS);
        let limit = slow.map(|slow| SLOW_FSYNC.min(slow / ADVANTAGE));
        let transfer = |to: &'a Voter<C>| {
            // A slow leader delays every write, so it does not wait for a steady target.
            if to.fsync.zip(limit).is_some_and(|(fsync, limit)| fsync <= limit) {
                return Some(Transfer { from, to, cause: Cause::SlowDisk });
            }
            (to.preference > from.preference && is_steady(to) && tenure >= STEADY)
                .then_some(Transfer { from, to, cause: Cause::Preference })
        };
        let followers = voters.iter().filter(|voter| voter.is_healthy && !voter.is_leader);
        followers.filter_map(transfer).min_by_key(|it| {
            (!is_steady(it.to), it.cause != Cause::SlowDisk, Reverse(it.to.preference), it.to.fsync)
        })
    }

    fn record<C>(&self, voter: &Voter<C>, now: Instant) -> Record {
        let before = self.records.get(&voter.name).copied().unwrap_or_default();
        let fsync = voter.fsync.or(before.fsync);
        let is_fit = voter.is_healthy
            && voter.applied >= self.applied[0]
            && fsync.is_none_or(|it| it <= SLOW_FSYNC);
        Record { fsync, fit_since: is_fit.then_some(before.fit_since.unwrap_or(now)) }
    }

    /// Returns how long `leader` has been observed in office.
    fn track_leader<C>(&mut self, leader: &Voter<C>, now: Instant) -> Duration {
        if self.leader.as_ref().is_none_or(|(name, _)| *name != leader.name) {
            (self.leader, self.slow_observations) = (Some((leader.name.clone(), now)), 0);
        }
        self.applied = [self.applied[1], leader.applied];
        self.slow_observations = match leader.fsync {
            Some(fsync) if fsync > SLOW_FSYNC => self.slow_observations.saturating_add(1),
            Some(_) => 0,
            // An interval without writes is no evidence either way.
            None => self.slow_observations,
        };
        let tenure = self.leader.as_ref().map_or(Duration::ZERO, |(_, since)| now - *since);
        // Members that have left the cluster are forgotten too.
        self.backoffs.retain(|name, it| {
            (*name != leader.name || tenure < PROVEN) && now < it.until + 24 * PROVEN
        });
        tenure
    }

    /// Starts the cool-down, and extends the back-off of a preferred target.
    pub(super) fn note_attempt<C>(
        &mut self,
        transfer: &Transfer<'_, C>,
        succeeded: bool,
        now: Instant,
    ) {
        self.slow_observations = 0;
        self.not_before = Some(now + if succeeded { COOL_DOWN } else { RETRY });
        if transfer.cause == Cause::Preference {
            let name = &transfer.to.name;
            let doublings =
                self.backoffs.get(name).map_or(0, |it| DOUBLINGS_MAX.min(it.doublings + 1));
            let until = now + COOL_DOWN * 2_u32.pow(doublings);
            self.backoffs.insert(name.clone(), Backoff { doublings, until });
        }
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
            preference: LeaderPreference::Any,
            applied: 7,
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
            let slow = voters(0, SLOW_FIRST);
            let transfer = Transfer { from: &slow[0], to: &slow[2], cause: Cause::SlowDisk };
            detector.note_attempt(&transfer, succeeded, now);
            assert_eq!(target(&mut detector, &slow, 9, now + pause / 2), None);
            assert!(target(&mut detector, &slow, 1, now + pause).is_some());
        }
    }

    /// `n0` leads and is avoided, and `n1` is preferred.
    fn ranked(millis: [Option<u64>; 3]) -> Vec<Voter<()>> {
        let mut voters = voters(0, millis);
        voters[0].preference = LeaderPreference::Avoid;
        voters[1].preference = LeaderPreference::Prefer;
        voters
    }

    /// Observes every 10 s, after `change` has edited the voters. Returns each attempt's second and target.
    fn attempts(seconds: u64, change: impl Fn(u64, &mut Vec<Voter<()>>)) -> Vec<(u64, String)> {
        let (mut detector, start) = (Detector::default(), Instant::now());
        let attempt = |second| {
            let (mut voters, now) = (ranked([None; 3]), start + Duration::from_secs(second));
            change(second, &mut voters);
            let transfer = detector.observe(&voters, now)?;
            detector.note_attempt(&transfer, true, now);
            Some((second, transfer.to.name.clone()))
        };
        (0..seconds).step_by(10).filter_map(attempt).collect()
    }

    #[test]
    fn the_most_preferred_voter_that_was_fit_for_a_minute_is_chosen() {
        assert_eq!(attempts(200, |_, _| {}), [(60, "n1".to_owned())]);
        let faults: [fn(&mut Vec<Voter<()>>); 4] = [
            |voters| voters[1].is_healthy = false,
            |voters| voters[1].applied = 0,
            |voters| voters[1].fsync = Some(2 * SLOW_FSYNC),
            |voters| drop(voters.remove(1)),
        ];
        for fault in faults {
            let made = attempts(200, |second, voters| {
                if second == 30 {
                    fault(voters);
                }
            });
            assert_eq!(made, [(60, "n2".to_owned())]);
        }
        assert_eq!(attempts(900, |_, voters| voters[0].preference = LeaderPreference::Prefer), []);
    }

    #[test]
    fn the_minute_starts_again_after_a_suspension() {
        let (mut detector, now, voters) = (Detector::default(), Instant::now(), ranked([None; 3]));
        assert_eq!(target(&mut detector, &voters, 1, now), None);
        detector.suspend();
        assert_eq!(target(&mut detector, &voters, 1, now + STEADY), None);
        assert!(target(&mut detector, &voters, 1, now + 2 * STEADY).is_some());
    }

    #[test]
    fn a_slow_preferred_leader_is_replaced_and_does_not_return_while_idle() {
        let made = attempts(3600, |second, all| {
            if second <= 60 {
                *all = ranked([Some(2), Some(500), Some(9)]);
            }
            all[0].is_leader = false;
            all[if second <= 60 { 1 } else { 2 }].is_leader = true;
        });
        assert_eq!(made, [(60, "n2".to_owned())]);
    }

    #[test]
    fn a_target_that_keeps_losing_leadership_waits_longer_until_it_has_led_for_an_hour_r16() {
        let made = attempts(110 * 60, |second, voters| {
            voters[0].preference = LeaderPreference::Any;
            let stays = (37 * 60..100 * 60).contains(&second);
            (voters[0].is_leader, voters[1].is_leader) = (!stays, stays);
        });
        let minutes: Vec<u64> = made.iter().map(|(second, _)| second / 60).collect();
        assert_eq!(minutes, [1, 6, 16, 36, 101, 106]);
    }
}
