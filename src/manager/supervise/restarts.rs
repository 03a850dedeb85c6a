//! Decides whether and when to restart a node that has exited.

use std::{collections::VecDeque, time::Duration};

use crate::exits::ExitAction;

/// Limits of the restart policy, from `[supervise]` of the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartLimits {
    /// The first backoff.
    pub backoff_min: Duration,
    /// The longest backoff. A run that lasts this long resets the backoff.
    pub backoff_max: Duration,
    /// Number of strikes within `restart_window` that make a crash loop.
    pub restart_limit: u32,
    pub restart_window: Duration,
}

/// The limits that apply until the agent has a spec.
impl Default for RestartLimits {
    fn default() -> Self {
        Self {
            backoff_min: Duration::from_millis(500),
            backoff_max: Duration::from_secs(30),
            restart_limit: 5,
            restart_window: Duration::from_secs(600),
        }
    }
}

/// One exit, as input for [`RestartHistory::decide`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct End {
    pub action: ExitAction,
    /// How long the run lasted.
    pub lasted: Duration,
    /// Monotonic time of the exit, from any fixed origin.
    pub at: Duration,
    /// Jitter, uniform in 0..1.
    pub random: f64,
}

/// Whether and when to restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    StayDown,
    Restart {
        after: Duration,
    },
    /// The node keeps exiting: restart after the longest backoff, and report the loop.
    CrashLoop {
        after: Duration,
        /// Strikes within the window.
        strikes: u32,
    },
}

/// A node's recent exits.
#[derive(Debug, Clone, Default)]
pub(crate) struct RestartHistory {
    strikes: VecDeque<Duration>,
    short_runs: u32,
}

impl RestartHistory {
    /// Records an exit and decides whether and when to restart.
    pub(crate) fn decide(&mut self, limits: &RestartLimits, end: End) -> Decision {
        if end.action == ExitAction::StayDown {
            *self = Self::default();
            return Decision::StayDown;
        }
        if end.lasted >= limits.backoff_max {
            self.short_runs = 0;
        }
        let pause = pause(limits, self.short_runs, end.random);
        self.short_runs = self.short_runs.saturating_add(1);
        if end.action == ExitAction::Strike {
            self.strikes.push_back(end.at);
        }
        while self.strikes.front().is_some_and(|at| *at + limits.restart_window < end.at) {
            self.strikes.pop_front();
        }
        let strikes = u32::try_from(self.strikes.len()).unwrap_or(u32::MAX);
        if strikes >= limits.restart_limit {
            // Bounds the queue: the newest strikes suffice to stay at the limit.
            self.strikes.pop_front();
            return Decision::CrashLoop { after: limits.backoff_max, strikes };
        }
        Decision::Restart { after: pause }
    }

    /// Resets the backoff, after an operator's start or a new configuration.
    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }
}

/// Doubles with each short run, up to the maximum. Jitter of 50 to 100% keeps nodes that failed
/// together from restarting together.
fn pause(limits: &RestartLimits, short_runs: u32, random: f64) -> Duration {
    let full = base::Backoff::new(limits.backoff_min, limits.backoff_max).nth(short_runs);
    full.mul_f64(0.5 + random.clamp(0.0, 1.0) / 2.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn policy() -> RestartLimits {
        RestartLimits {
            backoff_min: Duration::from_millis(100),
            backoff_max: Duration::from_secs(10),
            restart_limit: 3,
            restart_window: Duration::from_secs(60),
        }
    }

    fn strike(at: u64) -> End {
        End {
            action: ExitAction::Strike,
            lasted: Duration::from_millis(10),
            at: Duration::from_secs(at),
            random: 1.0,
        }
    }

    #[test]
    fn pauses_double_up_to_the_maximum() {
        let policy = RestartLimits { restart_limit: 100, ..policy() };
        let mut history = RestartHistory::default();
        let pauses: Vec<Decision> = (0..9).map(|at| history.decide(&policy, strike(at))).collect();
        let expected = [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000];
        let expected: Vec<Decision> = expected
            .map(|ms| Decision::Restart { after: Duration::from_millis(ms) })
            .into_iter()
            .collect();
        assert_eq!(pauses, expected);
    }

    #[test]
    fn as_many_strikes_as_the_limit_within_the_window_are_a_crash_loop() {
        let mut history = RestartHistory::default();
        for at in 0..2 {
            assert!(matches!(history.decide(&policy(), strike(at)), Decision::Restart { .. }));
        }
        let looping = Decision::CrashLoop { after: Duration::from_secs(10), strikes: 3 };
        assert_eq!(history.decide(&policy(), strike(2)), looping);
        assert_eq!(history.decide(&policy(), strike(12)), looping);
        let later = history.decide(&policy(), strike(1000));
        assert!(matches!(later, Decision::Restart { .. }), "{later:?}");
    }

    #[test]
    fn a_good_run_starts_with_the_shortest_pause_again() {
        let policy = RestartLimits { restart_limit: 100, ..policy() };
        let mut history = RestartHistory::default();
        history.decide(&policy, strike(0));
        history.decide(&policy, strike(1));
        let good = End { lasted: Duration::from_secs(10), ..strike(20) };
        let shortest = Decision::Restart { after: Duration::from_millis(100) };
        assert_eq!(history.decide(&policy, good), shortest);
    }

    #[test]
    fn retries_never_count_as_a_crash_loop() {
        let mut history = RestartHistory::default();
        for at in 0..50 {
            let end = End { action: ExitAction::Retry, ..strike(at) };
            assert!(matches!(history.decide(&policy(), end), Decision::Restart { .. }));
        }
    }

    #[test]
    fn a_held_node_stays_down() {
        let end = End { action: ExitAction::StayDown, ..strike(0) };
        assert_eq!(RestartHistory::default().decide(&policy(), end), Decision::StayDown);
    }

    proptest! {
        #[test]
        fn a_pause_is_within_its_bounds(runs in 0u32..1000, random in 0.0f64..1.0) {
            let pause = pause(&policy(), runs, random);
            prop_assert!(pause >= policy().backoff_min / 2);
            prop_assert!(pause <= policy().backoff_max);
        }
    }
}
