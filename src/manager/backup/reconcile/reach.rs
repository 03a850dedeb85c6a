//! Finds the time before which all writes are in an object store. Pure.

use std::collections::VecDeque;

use super::settings::Context;
use crate::id::BackupId;

/// The most marks that wait for an upload. Fewer only make the result earlier.
const MARKS_MAX: usize = 100;
/// A smaller change of the wall clock against the monotonic one is not a jump.
const JITTER_MS: u64 = 1000;

/// The recorder had every write before `until_ms` when it reached `state`.
#[derive(Debug, Clone, Copy)]
struct Mark {
    state: (u64, i64),
    until_ms: u64,
    /// The wall clock minus the monotonic one, at that time.
    offset_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Reach(VecDeque<Mark>);

fn offset_ms(context: &Context) -> u64 {
    context.wall_ms.saturating_sub(base::millis(context.now))
}

impl Mark {
    /// If the clock has been set back since, the mark moves with it (R15).
    fn until_ms(self, context: &Context) -> u64 {
        let set_back = self.offset_ms.saturating_sub(offset_ms(context));
        self.until_ms.saturating_sub(if set_back > JITTER_MS { set_back } else { 0 })
    }
}

impl Reach {
    /// Notes the recorder's progress. `stored` is the state that the object store restores.
    pub(super) fn observe(&mut self, stored: Option<BackupId>, context: &Context) {
        let (marks, stored) = (&mut self.0, stored.map(|it| (it.epoch, it.revision)));
        if let Some((BackupId { epoch, revision, .. }, until_ms)) = context.settings.recorded
            && until_ms <= context.wall_ms
            && marks
                .back()
                .is_none_or(|it| (it.state, it.until_ms) != ((epoch, revision), until_ms))
        {
            marks.truncate(MARKS_MAX);
            marks.push_back(Mark {
                state: (epoch, revision),
                until_ms,
                offset_ms: offset_ms(context),
            });
        }
        while marks.get(1).is_some_and(|next| Some(next.state) <= stored) {
            marks.pop_front();
        }
    }

    /// `named_ms` is the time in the name of the last file, which any host's clock may have given. It
    /// counts only where this host's recorder knows no better.
    pub(super) fn until_ms(
        &self,
        stored: BackupId,
        named_ms: u64,
        context: &Context,
    ) -> Option<u64> {
        let is_stored = |mark: &&Mark| mark.state <= (stored.epoch, stored.revision);
        let later = self.0.iter().find(|it| !is_stored(it)).map(|it| it.until_ms(context));
        let reached = self.0.iter().rfind(is_stored);
        let is_marked = reached
            .is_some_and(|it| later.is_some() || it.state == (stored.epoch, stored.revision));
        let named =
            (!is_marked && named_ms <= later.unwrap_or(context.wall_ms)).then_some(named_ms);
        reached.map(|it| it.until_ms(context)).max(named)
    }
}
