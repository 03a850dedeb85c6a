//! Decides which backup this agent takes or verifies next. Pure.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backup::BackupId;
use control::BackupRecord;
use spec::BackupSpec;
use tokio::time::Instant;

use super::{
    CLOCKS_DIFFER, FIRST_MAX,
    standby::{self, Duty, Standby},
};

/// The pause before a failed operation is retried. For backups it doubles up to `RETRY_MAX`.
pub(super) const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(10 * 60);
/// The pause between two backups for the same reason. It doubles while that reason keeps recurring.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// The pause is reset when no backup was needed for this long after it.
const QUIET: Duration = Duration::from_secs(60);
/// The longest that a follower agent waits for another host's backup.
const OTHERS_MAX: Duration = Duration::from_secs(15 * 60);

/// Why the deltas need a backup outside the schedule, by priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// They have a gap.
    Gap,
    /// They have outgrown the disk.
    Space,
    /// They cannot capture a change of access control.
    Auth,
    /// They may come from an outvoted member.
    Suspect,
    /// They have no start.
    First,
}

impl Reason {
    /// A follower agent gives the leader agent a head start, because it gets a copy of every backup.
    const fn delay(self, leads: bool) -> Duration {
        let (leader, follower) = match self {
            Self::Gap | Self::Space => (0, 3),
            Self::Auth => (0, 20),
            // The delay lets all recorders leave the member, so that one backup serves all hosts.
            Self::Suspect => (2, 20),
            Self::First => (10, OTHERS_MAX.as_secs()),
        };
        Duration::from_secs(if leads { leader } else { follower })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    /// The backup that the schedule calls for.
    Take,
    TakeFor(Reason),
    Verify(BackupId),
}

/// The hosts whose work on a backup makes a job unnecessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rival<'a> {
    None,
    Host(&'a str),
    Any,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) record: &'a BackupRecord,
    pub(super) spec: &'a BackupSpec,
    pub(super) epoch: u64,
    /// This host's name, if it has one.
    pub(super) host: Option<&'a str>,
    pub(super) leads: bool,
    /// The position of this host in the spec.
    pub(super) rank: u32,
    pub(super) now: Instant,
    pub(super) wall: SystemTime,
}

#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// Whether the last backup is encrypted to other recipients than the current ones.
    pub(super) has_other_keys: bool,
    /// When the last attempt failed, and the pause after it.
    failed: Option<(Instant, Duration)>,
    /// The last backup that this agent tried to verify, and when.
    verified: Option<(BackupId, Instant)>,
    triggers: BTreeMap<Reason, Trigger>,
    standby: Standby,
}

impl Agenda {
    /// The jobs by priority. The caller runs the first whose rival is idle.
    pub(super) fn next<'a>(
        &mut self,
        at: Situation<'a>,
        reasons: &[Reason],
    ) -> Vec<(Job, Rival<'a>)> {
        let Situation { record, leads, rank, now, .. } = at;
        self.triggers.iter_mut().for_each(|(reason, it)| it.set(reasons.contains(reason), now));
        for reason in reasons {
            self.triggers.entry(*reason).or_default().set(true, now);
        }
        let due = self.triggers.iter().find(|(reason, it)| it.is_due(reason.delay(leads), now));
        let triggered = due.map(|(reason, it)| {
            let waits = !leads && !it.is_due(OTHERS_MAX, now);
            (Job::TakeFor(*reason), if waits { Rival::Any } else { Rival::None })
        });
        let (is_due, verify) = (self.is_due(at), self.verification(at));
        let jobs = if leads {
            // Verify the last backup first, because the next may be due immediately.
            let triggered = triggered.filter(|_| !self.backs_off(now));
            [verify, is_due.then_some((Job::Take, Rival::None)).or(triggered)]
        } else {
            let situation = standby::Situation { record, is_due, verifies: at.spec.verify, rank };
            let job = self.standby.duty(situation, now).and_then(|duty| match duty {
                Duty::Take => Some(Job::Take),
                Duty::Verify => verify.map(|(job, _)| job),
            });
            [triggered, job.map(|job| (job, Rival::Any))]
        };
        jobs.into_iter().flatten().collect()
    }

    /// Whether a backup is due: by the schedule, because the last one has an earlier epoch or other
    /// keys, or because the clock was set back since.
    pub(super) fn is_due(&self, at: Situation<'_>) -> bool {
        !self.backs_off(at.now)
            && at.record.taken.as_ref().is_none_or(|(taken, at_ms)| {
                let last = UNIX_EPOCH + Duration::from_millis(*at_ms);
                taken.id.parse::<BackupId>().is_ok_and(|id| id.epoch < at.epoch)
                    || self.has_other_keys
                    || last > at.wall + CLOCKS_DIFFER
                    || at.spec.next_after(last) <= at.wall
            })
    }

    fn backs_off(&self, now: Instant) -> bool {
        self.failed.is_some_and(|(at, pause)| now < at + pause)
    }

    /// The verification of the last backup. A failed one is retried after `RETRY_MAX`.
    fn verification<'a>(&self, at: Situation<'a>) -> Option<(Job, Rival<'a>)> {
        let (taken, at_ms) = at.record.taken.as_ref().filter(|_| at.spec.verify)?;
        let id = taken.id.parse().ok()?;
        let is_done = at.record.verified.as_ref().is_some_and(|(it, _)| *it == taken.id)
            || self.verified.is_some_and(|(it, tried)| it == id && at.now < tried + RETRY_MAX);
        // A request verifies the backup that it has taken, on this host or another.
        let waits = at.host.is_some_and(|own| own != taken.host)
            && base::unix_ms(at.wall).abs_diff(*at_ms) < base::millis(FIRST_MAX);
        (!is_done).then_some((
            Job::Verify(id),
            if waits { Rival::Host(&taken.host) } else { Rival::None },
        ))
    }

    pub(super) fn started(&mut self, job: Job, now: Instant) {
        match job {
            Job::Take => {}
            Job::TakeFor(reason) => self.triggers.entry(reason).or_default().fire(now),
            Job::Verify(id) => self.verified = Some((id, now)),
        }
    }

    /// Records the result of a backup.
    pub(super) fn ended(&mut self, is_complete: bool, now: Instant) {
        let pause = self.failed.map_or(RETRY_MIN, |(_, pause)| RETRY_MAX.min(pause * 2));
        self.failed = (!is_complete).then_some((now, pause));
    }

    /// Ends the pauses after failures.
    pub(super) const fn retry(&mut self) {
        (self.failed, self.verified) = (None, None);
    }
}

/// One reason for a backup.
#[derive(Debug, Default)]
struct Trigger {
    /// Since when a backup has been needed.
    since: Option<Instant>,
    /// When the last one was started, and the pause after it.
    fired: Option<(Instant, Duration)>,
}

impl Trigger {
    fn set(&mut self, is_needed: bool, now: Instant) {
        self.since = is_needed.then(|| self.since.unwrap_or(now));
    }

    fn is_due(&self, delay: Duration, now: Instant) -> bool {
        self.since.is_some_and(|since| now >= since + delay)
            && self.fired.is_none_or(|(at, pause)| now >= at + pause)
    }

    fn fire(&mut self, now: Instant) {
        let recent = self.fired.filter(|(at, pause)| now < *at + *pause + QUIET);
        let pause = recent.map_or(PAUSE_MIN, |(_, pause)| PAUSE_MAX.min(2 * pause));
        (self.since, self.fired) = (None, Some((now, pause)));
    }
}

#[cfg(test)]
mod tests {
    use control::TakenBackup;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn hourly() -> BackupSpec {
        let text = "[cluster]\nname = \"c\"\n[backup]\nto = \"/b\"\nevery = \"1h\"\n[[node]]\nname = \"n\"\nhost = \"127.0.0.1\"\n";
        spec::parse("/c.toml".as_ref(), text).unwrap().spec.backup.unwrap()
    }

    fn taken(id: &str, hour: u32) -> BackupRecord {
        let (id, host) = (id.to_owned(), String::new());
        let taken = TakenBackup { id, host, revision: 1, bytes: 1 };
        BackupRecord { taken: Some((taken, base::millis(HOUR * hour))), ..BackupRecord::default() }
    }

    fn at<'a>(record: &'a BackupRecord, spec: &'a BackupSpec, half_hours: u32) -> Situation<'a> {
        let (now, wall) = (Instant::now(), UNIX_EPOCH + HOUR / 2 * half_hours);
        Situation { record, spec, epoch: 1, host: Some("a"), leads: true, rank: 0, now, wall }
    }

    #[test]
    fn the_first_backup_is_immediate_and_recurring_ones_back_off() {
        let (mut trigger, mut now) = (Trigger::default(), Instant::now());
        assert!(!trigger.is_due(Duration::ZERO, now));
        let mut waits = Vec::new();
        for _ in 0..11 {
            trigger.set(true, now);
            let is_due = |s: &u64| trigger.is_due(Duration::ZERO, now + Duration::from_secs(*s));
            let wait = (0..=300).find(is_due).unwrap();
            now += Duration::from_secs(wait);
            trigger.fire(now);
            waits.push(wait);
        }
        assert_eq!(waits, [0, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        now += PAUSE_MAX + QUIET;
        trigger.fire(now);
        assert_eq!(trigger.fired, Some((now, PAUSE_MIN)));
    }

    #[test]
    fn a_backup_is_due_on_schedule_after_a_clock_reset_and_after_a_recovery() {
        let (agenda, hourly) = (Agenda::default(), hourly());
        let is_due = |last: &BackupRecord, epoch, half_hours| {
            agenda.is_due(Situation { epoch, ..at(last, &hourly, half_hours) })
        };
        assert!(is_due(&BackupRecord::default(), 1, 0), "the first at once");
        let last = taken("20261223T031500Z-e1-r9", 9);
        assert!(!is_due(&last, 1, 19) && is_due(&last, 1, 20));
        assert!(is_due(&last, 1, 8), "the clock was put back by five hours");
        assert!(is_due(&last, 2, 19), "there was a recovery since");
    }

    #[test]
    fn failed_backups_are_retried_with_exponential_back_off() {
        let (mut agenda, mut pauses) = (Agenda::default(), Vec::new());
        let (record, hourly) = (BackupRecord::default(), hourly());
        let mut at = at(&record, &hourly, 0);
        for _ in 0..9 {
            agenda.ended(false, at.now);
            let pause = agenda.failed.map_or_default(|(_, pause)| pause);
            assert_eq!(agenda.next(at, &[Reason::Gap]), []);
            at.now += pause;
            assert_eq!(agenda.next(at, &[]), [(Job::Take, Rival::None)]);
            pauses.push(pause.as_secs());
        }
        assert_eq!((pauses[0], pauses[3], pauses[8]), (10, 80, 600));
    }

    #[test]
    fn the_leader_verifies_first_and_a_follower_waits_for_the_other_hosts() {
        let (id, hourly) = ("20261223T031500Z-e1-r9", hourly());
        let (last, verify) = (taken(id, 9), Job::Verify(id.parse().unwrap()));
        let (mut agenda, at) = (Agenda::default(), at(&last, &hourly, 18));
        let gap = Job::TakeFor(Reason::Gap);
        let reasons = [Reason::Auth, Reason::Gap];
        assert_eq!(agenda.next(at, &reasons), [(verify, Rival::Host("")), (gap, Rival::None)]);
        agenda.started(verify, at.now);
        let follower = |pause| Situation { leads: false, now: at.now + pause, ..at };
        assert_eq!(agenda.next(follower(Duration::ZERO), &reasons), []);
        assert_eq!(agenda.next(follower(RETRY_MIN), &reasons), [(gap, Rival::Any)]);
        let late = agenda.next(follower(OTHERS_MAX), &reasons);
        assert_eq!(late, [(gap, Rival::None), (verify, Rival::Any)]);
    }
}
