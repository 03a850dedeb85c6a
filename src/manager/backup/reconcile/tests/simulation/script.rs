//! One life: random settings, then writes, backups and faults, and then a calm end.

use std::time::Duration;

use super::{
    files::{Truth, delta, state, whole},
    oracle::UNCOMPARED,
    worker::{BACKUP_BYTES, BUDGET},
    world::{SECOND, World},
};
use crate::{
    Backup, Change, FileId, Verified, fixture,
    reconcile::{Duty, Latest, Reconciler},
};

const HOUR: Duration = Duration::from_secs(60 * 60);

impl World {
    pub(super) fn live(&mut self) {
        self.choose_rules();
        let (has_faults, is_small) = (self.chance(80), self.chance(40));
        self.trouble = if has_faults { self.pick(&[0, 4, 20]) } else { 0 };
        for at in (0..self.bucket()).filter(|_| is_small) {
            self.places[at].capacity = BUDGET.for_everything() + (2 + self.below(6)) * BACKUP_BYTES;
        }
        self.back_up(0, true);
        for _ in 0..40 {
            let host = self.index(self.hosts.len());
            match self.below(if has_faults { 20 } else { 12 }) {
                0..5 => self.write(1, 80),
                5..8 => self.back_up(host, false),
                8..10 => self.verify(),
                10 if self.chance(10) => self.write(62, 100),
                10 | 11 => {
                    let time = self.pick(&[HOUR / 6, HOUR, 5 * HOUR, 30 * HOUR, 300 * HOUR]);
                    self.note(format_args!("{time:?} pass"));
                    self.now += time;
                    self.places
                        .iter_mut()
                        .for_each(|it| it.disturbed = it.disturbed.map(|_| self.now));
                }
                _ => self.fault(host),
            }
            self.inform(|_| ());
            let millis = self.pick(&[100, 2000, 10_000, 60_000]);
            let time = Duration::from_millis(self.below(millis));
            self.advance(time);
            self.check_uploaded();
            assert!(self.plan(host, |_| ()).is_empty(), "h{host} has missed a deadline");
        }
        self.end();
    }

    fn choose_rules(&mut self) {
        self.rules.keep = spec::Retention {
            last: self.pick(&[1, 1, 2, 4]),
            hourly: self.pick(&[0, 0, 3]),
            daily: self.pick(&[0, 0, 2]),
            weekly: self.pick(&[0, 0, 2]),
            monthly: self.pick(&[0, 0, 2]),
            max_age: self.pick(&[None, None, None, Some(48 * HOUR)]),
            max_bytes: self.pick(&[None, None, None, Some(4 * BACKUP_BYTES)]),
            deltas: self.pick(&[HOUR / 30, HOUR, 24 * HOUR]),
        };
        (self.rules.verify, self.rules.fit_disk) = (self.chance(75), self.chance(70));
        self.rules.is_staging = false;
    }

    fn inform(&mut self, input: fn(&mut Reconciler)) {
        (0..self.hosts.len()).for_each(|host| self.turn(host, input));
    }

    /// The time in the name of a new file.
    fn name_time(&mut self, at_s: u64) -> u64 {
        self.misdated.extend((self.ahead_ms > 0).then_some(at_s));
        at_s
    }

    /// Each recorder stores the new revisions with this chance, or else later.
    fn write(&mut self, count: usize, percent: u64) {
        for _ in 0..count {
            for _ in 0..=self.below(2) {
                self.written_ms.push(self.true_ms());
            }
            for host in 0..self.hosts.len() {
                if self.chance(percent) {
                    self.record(host, Truth::Intact);
                }
            }
        }
        self.note(format_args!("written up to {}", self.revision()));
        self.inform(Reconciler::poll_directories);
    }

    fn record(&mut self, host: usize, truth: Truth) {
        let first = whole(&self.places[host].listed).next().map(|it| it.id.revision);
        let Some(after) = self.hosts[host].recorded.map(|it| it.0).or(first) else { return };
        if after < self.revision() {
            let at_s = self.name_time(self.wall_ms().div_ceil(1000));
            let id = delta(after, self.revision(), at_s);
            self.places[host].add_delta(id, 300 << 10, truth);
        }
        self.hosts[host].recorded = Some((self.revision(), self.wall_ms()));
    }

    fn back_up(&mut self, host: usize, is_good: bool) {
        self.written_ms.push(self.true_ms());
        let at_s = self.name_time(self.wall_ms() / 1000);
        let mut manifest = fixture::draft(state(self.revision(), at_s));
        manifest.stored.bytes = BACKUP_BYTES;
        if !is_good && self.chance(10) {
            manifest.confirmed_by = Some(Vec::new());
        }
        let relay = (self.chance(30) && host != 0).then(|| "0".to_owned());
        self.latest =
            Some(Latest { id: manifest.id, bytes: BACKUP_BYTES, host: host.to_string(), relay });
        self.note(format_args!("h{host} takes backup {}", manifest.id.revision));
        self.places[host].add_backup(Backup::unverified(manifest));
        self.inform(Reconciler::start_over);
        if is_good {
            self.verify();
        }
    }

    fn verify(&mut self) {
        let Latest { id, host, .. } = self.latest.clone().unwrap();
        let files = &mut self.places[host.parse::<usize>().unwrap()];
        let found = files.backup(id).filter(|it| self.rules.verify && it.is_trusted(false));
        if let Some(found) =
            found.filter(|_| files.truth(FileId::Backup(id)) == Some(Truth::Intact))
        {
            files.add_backup(found.with_result(&Verified::new(1)));
            self.note(format_args!("backup {} is verified", id.revision));
            self.inform(Reconciler::start_over);
        }
    }

    fn fault(&mut self, host: usize) {
        let (at, bucket) = (self.index(self.places.len()), self.bucket());
        match self.below(9) {
            0 => self.restart(host),
            1 => {
                self.hosts.iter_mut().for_each(|it| it.duty = Duty::Standby);
                let other = self.index(self.hosts.len());
                self.hosts[other].duty = self.pick(&[Duty::Standby, Duty::StandIn]);
                self.hosts[host].duty = Duty::Owner;
                self.note(format!("h{host} leads, h{other} is {:?}", self.hosts[other].duty));
            }
            2 => {
                self.places[at].down_until = self.now + SECOND * self.pick(&[5, 100, 900]);
                self.note(format!("{at} is down until {:?}", self.places[at].down_until));
            }
            3..6 => self.harm(at),
            6 => {
                self.ahead_ms = self.pick(&[5000, 3_600_000]);
                self.note(format!("the clock is {} ms ahead for 5 s", self.ahead_ms));
                self.write(1, 80);
                self.advance(5 * SECOND);
                self.name_time(self.wall_ms() / 1000);
                self.ahead_ms = 0;
                (0..bucket).for_each(|host| self.record(host, Truth::Intact));
            }
            7 if self.odd.is_none() && bucket > 1 => {
                self.written_ms.push(self.true_ms());
                self.odd = Some(self.revision());
                self.note(format_args!("h{host} records a wrong revision {}", self.revision()));
                self.record(host, Truth::Wrong);
                self.write(1, 100);
            }
            _ => {
                self.note(format_args!("h{host} restarts at its next deletion for space"));
                for _ in 0..200 {
                    if self.hosts[host].stored.events.is_empty() {
                        self.advance(SECOND / 20);
                    }
                }
                self.advance(SECOND / 20);
                self.restart(host);
            }
        }
    }

    fn restart(&mut self, index: usize) {
        self.note(format_args!("h{index} restarts"));
        let is_found = self.hosts.iter().any(|it| it.stored.suspect.is_some())
            || self.reached.contains("wrong delta set aside");
        self.reached.extend(self.odd.filter(|_| !is_found).map(|_| UNCOMPARED));
        self.queue.retain(|_, (host, _)| *host != index);
        let host = &mut self.hosts[index];
        self.reached
            .extend(host.stored.events.first().map(|_| "restart during a deletion for space"));
        host.reconciler = Reconciler::new(host.settings.clone(), host.stored.clone());
        host.started = self.now;
    }

    /// Deletes one file or all, or lets one in a directory rot.
    fn harm(&mut self, at: usize) {
        let files = Vec::from_iter(self.places[at].listed.usable_files());
        if files.is_empty() {
            return;
        }
        let (file, kind) = (self.pick(&files), self.below(7));
        if kind < 3 && at < self.bucket() {
            self.places[at].set(file, Truth::Rotten);
            self.note(format_args!("{file} rots in {at}"));
        } else {
            for gone in files.into_iter().filter(|it| *it == file || kind == 6) {
                self.places[at].apply(Change::Deleted(gone));
                self.note(format_args!("{gone} disappears from {at}"));
            }
        }
        self.places[at].disturbed = Some(self.now);
    }

    /// A new backup and a later write.
    fn renew(&mut self) {
        self.back_up(0, true);
        self.advance(20 * SECOND);
        self.write(1, 100);
    }

    fn end(&mut self) {
        self.note("the faults end");
        self.trouble = 0;
        // The base of revisions that a recorder still holds back may be pruned.
        self.write(1, 100);
        for files in &mut self.places {
            (files.capacity, files.down_until) = (1 << 40, files.down_until.min(self.now));
        }
        self.advance(150 * SECOND);
        self.renew();
        self.advance(300 * SECOND);
        if self.hosts.iter().any(|it| it.reconciler.awaited_backup().is_some()) {
            self.renew();
        }
        self.advance(700 * SECOND);
        self.check_converged();
        self.check_uploaded();
        let before = (self.changes, self.turns);
        self.advance(300 * SECOND);
        assert_eq!(self.changes, before.0, "files still change");
        assert!(self.turns < before.1 + 600, "{} turns at rest", self.turns - before.1);
        if self.chance(50) {
            self.note("the bucket hangs");
            self.bucket_hangs = true;
            self.reached.insert("hanging bucket");
            self.renew();
            self.check_latest(0..self.bucket());
            return;
        }
        self.note("the last delta disappears everywhere");
        let last = self.revision();
        for files in &mut self.places {
            files.listed.deltas.retain(|(id, _)| id.end.revision < last);
            files.disturbed = Some(self.now);
        }
        self.advance(90 * SECOND);
        let lost = self.hosts.iter().flat_map(|it| &it.stored.lost).flat_map(|it| &it.revisions);
        assert!(lost.map(|it| it.last).max() == Some(self.revision()), "the loss is not reported");
    }
}
