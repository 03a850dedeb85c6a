//! Backups and deltas in the model. They hold only committed history and affect nothing before the
//! image is built, so they need no state. When a generation opens, `combine` is checked against
//! every set of files that could have survived.

use lineage::{BackupCoverage, Base, Loss, Objection, Point, Recorded, SeedState, combine};

use crate::{
    evidence::{Broken, Setting},
    world::{Entry, Host, Kind, Truth},
};

/// A write, identified by its index and term. The revision of a history is the number of its writes.
type Write = (usize, u8);

/// The files that survive: a bit for each revision that a delta holds, and the revision of a backup.
#[derive(Debug, Clone, Copy)]
struct Files {
    deltas: u32,
    backup: Option<usize>,
}

impl Files {
    const fn has_delta(self, revision: usize) -> bool {
        self.deltas >> (revision - 1) & 1 == 1
    }

    fn restorable_to(self, from: usize) -> usize {
        (from..32).find(|revision| !self.has_delta(revision + 1)).expect("a short log")
    }

    fn highest(self) -> usize {
        (1..32).rfind(|revision| self.has_delta(*revision)).max(self.backup).unwrap_or(0)
    }
}

fn writes(log: &[Entry]) -> Vec<Write> {
    let writes = log.iter().enumerate().filter(|(_, entry)| entry.kind == Kind::Write);
    writes.map(|(index, entry)| (index, entry.term)).collect()
}

fn signed(revision: usize) -> i64 {
    i64::try_from(revision).expect("a short log")
}

fn unsigned(revision: i64) -> usize {
    usize::try_from(revision).expect("a revision")
}

fn point(revision: usize) -> Point {
    Point { revision: signed(revision), ..Point::default() }
}

/// The seed's log and the committed history, as writes.
struct Case {
    log: Vec<Write>,
    /// The number of writes that the seed knows to be committed.
    known: usize,
    committed: Vec<Write>,
    loss: Loss,
}

/// Records in `truth` whether `combine` builds a correct image from this seed for every set of
/// files.
pub(crate) fn check(setting: &Setting, seed: &Host, loss: Loss, truth: &mut Truth) {
    let known = writes(&seed.log[..usize::from(seed.commit)]).len();
    let case = Case { log: writes(&seed.log), known, committed: writes(&truth.committed), loss };
    let count = case.committed.len();
    for deltas in 0..1 << count {
        for backup in (0..=count).map(Some).chain([None]) {
            let files = Files { deltas, backup };
            let (image, has_gap) = case.image(files, setting.broken);
            truth.wasted |= !case.is_right(files, &image, has_gap);
            truth.tail_discarded |= !image.starts_with(&case.log);
        }
    }
}

impl Case {
    /// Mirrors the agent's comparison of the log with the delta chains that start at the committed
    /// log and at the backup.
    fn recorded(&self, files: Files, broken: Broken) -> Recorded {
        let backup = files.backup.filter(|revision| *revision >= self.known);
        let from_backup =
            backup.into_iter().flat_map(|from| from.max(1)..=files.restorable_to(from));
        let compared = (self.known + 1..=files.restorable_to(self.known)).chain(from_backup);
        let differs = |revision: &usize| {
            self.log.get(revision - 1).is_some_and(|own| *own != self.committed[revision - 1])
        };
        let contradicted =
            compared.filter(differs).min().filter(|_| broken != Broken::TailBeatsDeltas);
        let chain_end = if broken == Broken::GapIgnored {
            files.highest()
        } else {
            files.restorable_to(self.known)
        };
        Recorded {
            chain_end: signed(chain_end),
            contradicted: contradicted.map(signed),
            backup: backup.map(|from| BackupCoverage {
                point: point(from),
                restorable_to: signed(files.restorable_to(from)),
            }),
            highest: signed(files.highest()),
            access: Vec::new(),
        }
    }

    /// The writes in the image, and whether a gap is reported.
    fn image(&self, files: Files, broken: Broken) -> (Vec<Write>, bool) {
        let recorded = match broken {
            Broken::DeltasIgnored => Recorded::default(),
            _ => self.recorded(files, broken),
        };
        let seed = SeedState { committed: point(self.known), end: point(self.log.len()) };
        let combination = combine(seed, &recorded);
        let mut image = match combination.base {
            Base::Log { until } => self.log[..unsigned(until)].to_vec(),
            Base::Backup => self.committed[..files.backup.expect("a backup")].to_vec(),
        };
        let appended =
            (image.len() + 1..=unsigned(combination.revision)).filter(|it| files.has_delta(*it));
        image.extend(appended.map(|revision| self.committed[revision - 1]));
        (image, combination.objections.iter().any(|it| matches!(it, Objection::Gap { .. })))
    }

    fn is_right(&self, files: Files, image: &[Write], has_gap: bool) -> bool {
        let acknowledged = |writes: &[Write]| {
            writes.iter().zip(&self.committed).take_while(|(one, other)| one == other).count()
        };
        let kept = acknowledged(image);
        let by_backup = files.backup.map_or(0, |from| files.restorable_to(from));
        let survives = acknowledged(&self.log).max(files.restorable_to(self.known)).max(by_backup);
        // The image is one history, never a mixture of two.
        let is_history = self.committed.starts_with(image) || self.log.starts_with(image);
        let lost = u64::try_from(self.committed.len() - kept).expect("a short log");
        let is_declared = match self.loss.less(signed(image.len()) - signed(self.log.len())) {
            Loss::None => lost == 0,
            Loss::AtMost { entries, .. } => lost <= entries,
            Loss::Unknown => true,
        };
        kept >= survives && is_history && is_declared && has_gap == (files.highest() > image.len())
    }
}
