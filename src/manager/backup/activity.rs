//! Summarises deltas revision by revision: when each was written and how many keys it changed. Needs no snapshot, and takes each delta
//! from any store that has an intact copy.

use std::io;

use wire::mvccpb::{Event, event::EventType};

use crate::{
    catalog::{Catalog, Fault},
    delta::{DeltaId, Position, revision_of},
    delta_stream::Item,
    inventory::FileId,
    store::Store,
};

/// The revisions and keys to summarise.
#[derive(Debug, Clone, Copy)]
pub struct Window<'a> {
    pub epoch: u64,
    /// The revision before the first one.
    pub after: i64,
    /// The last revision.
    pub until: i64,
    /// An empty prefix selects all keys.
    pub prefix: &'a [u8],
}

/// An entry of the summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Activity {
    /// A revision that changed at least one key under the prefix.
    Revision(RevisionActivity),
    /// Revisions that no readable delta covers.
    Gap {
        /// The first missing revision.
        first: i64,
        /// The last missing revision.
        last: i64,
        /// The error, if a delta exists but cannot be read.
        cause: Option<String>,
    },
}

/// The changes of one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevisionActivity {
    pub revision: i64,
    /// It was not written before this Unix time.
    pub since_ms: u64,
    /// It was written by this Unix time.
    pub at_ms: u64,
    /// The keys that it created or changed.
    pub puts: KeyGroup,
    /// The keys that it deleted.
    pub deletes: KeyGroup,
}

/// A number of keys and their longest common prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyGroup {
    pub count: u64,
    /// The key itself if there is only one.
    pub prefix: Vec<u8>,
}

impl KeyGroup {
    /// Adds `count` keys that start with `prefix`.
    pub fn add(&mut self, prefix: &[u8], count: u64) {
        if self.count == 0 {
            self.prefix = prefix.to_vec();
        } else if count > 0 {
            let common = self.prefix.iter().zip(prefix).take_while(|(a, b)| a == b).count();
            self.prefix.truncate(common);
        }
        self.count += count;
    }
}

impl Catalog {
    /// Visits the activity in a window in revision order. Only verified deltas contribute.
    pub fn activity(&self, window: Window<'_>, visit: &mut dyn FnMut(Activity)) {
        self.activity_with_events(window, visit, &mut |_| ());
    }

    /// Also passes each event to `observe`, before its delta is verified.
    pub(crate) fn activity_with_events(
        &self,
        window: Window<'_>,
        visit: &mut dyn FnMut(Activity),
        observe: &mut dyn FnMut(&Event),
    ) {
        let (epoch, mut after) = (window.epoch, window.after);
        while after < window.until {
            let conflict = self.first_conflict(epoch, after, window.until);
            let until = conflict.as_ref().map_or(window.until, |it| it.revision - 1);
            if let Some(conflict) = conflict.filter(|_| until == after) {
                let last = conflict.last_shared().min(window.until);
                visit(Activity::Gap { first: after + 1, last, cause: Some(conflict.to_string()) });
                after = last;
                continue;
            }
            let read =
                self.read_next(epoch, Position { revision: after, puts: 0 }, until, |store, id| {
                    let revisions =
                        summarise(store, id, Window { after, until, ..window }, observe)?;
                    Ok(Some((revisions, id.end.revision.min(until))))
                });
            if let Ok((revisions, end)) = read {
                revisions.into_iter().map(Activity::Revision).for_each(&mut *visit);
                after = end;
                continue;
            }
            let has_revision = |fault: &Fault| matches!(fault.file, FileId::Delta(id) if id.contains(epoch, after + 1));
            let cause = self.faults().into_iter().find(has_revision).map(|fault| fault.reason);
            let last = self.next_delta_start(epoch, after).unwrap_or(i64::MAX).min(window.until);
            visit(Activity::Gap { first: after + 1, last, cause });
            after = last;
        }
    }
}

fn summarise(
    store: &Store,
    id: DeltaId,
    window: Window<'_>,
    observe: &mut dyn FnMut(&Event),
) -> io::Result<Vec<RevisionActivity>> {
    let mut stream = store.stream_delta(id)?;
    let (mut revisions, mut timed) = (Vec::<RevisionActivity>::new(), 0);
    while let Some(item) = stream.next_item()? {
        let event = match item {
            Item::Event(event) => event,
            Item::Span(span) => {
                for entry in &mut revisions[timed..] {
                    (entry.since_ms, entry.at_ms) = (span.since_ms, span.at_ms);
                }
                timed = revisions.len();
                continue;
            }
        };
        let revision = revision_of(&event);
        let key = event.kv.as_ref().map_or(&[][..], |pair| &pair.key);
        if revision <= window.after || revision > window.until || !key.starts_with(window.prefix) {
            continue;
        }
        observe(&event);
        let current = revisions.pop_if(|last| last.revision == revision);
        let mut entry =
            current.unwrap_or_else(|| RevisionActivity { revision, ..Default::default() });
        match event.r#type() {
            EventType::Put => entry.puts.add(key, 1),
            EventType::Delete => entry.deletes.add(key, 1),
        }
        revisions.push(entry);
    }
    Ok(revisions)
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::{
        ListedLocation,
        fixture::{history, recorded},
    };

    fn catalog(stores: &[&Store]) -> Catalog {
        Catalog::new(
            stores.iter().map(|store| ListedLocation::list((*store).clone()).unwrap()).collect(),
        )
    }

    fn all(stores: &[&Store], window: Window<'_>) -> Vec<Activity> {
        let mut all = Vec::new();
        catalog(stores).activity(window, &mut |entry| all.push(entry));
        all
    }

    #[test]
    fn a_revision_is_counted_under_the_prefix_with_its_time() {
        let puts = vec![(1, 0, false), (2, 0, false), (3, 0, false)];
        let history = history(&[puts, vec![(1, 0, true), (2, 0, true), (4, 0, false)]]);
        let (store, _) = recorded(&SimDisk::new(), &history, 1, 3);
        let window = Window { epoch: 1, after: 2, until: 3, prefix: b"" };
        let expected = RevisionActivity {
            revision: 3,
            since_ms: 5100,
            at_ms: 5500,
            puts: KeyGroup { count: 1, prefix: b"k\x04".to_vec() },
            deletes: KeyGroup { count: 2, prefix: b"k".to_vec() },
        };
        assert_eq!(all(&[&store], window), [Activity::Revision(expected)]);
        assert_eq!(all(&[&store], Window { prefix: b"k\x03", ..window }), []);
        assert_eq!(catalog(&[&store]).write_time(1, 3).map(|span| span.at_ms), Some(5500));
        assert_eq!(catalog(&[&store]).write_time(1, 4), None);
    }

    #[test]
    fn a_damaged_delta_is_a_gap_unless_another_store_has_a_copy() {
        let (disk, history) = (SimDisk::new(), history(&vec![vec![(1, 0, false)]; 12]));
        let (store, _) = recorded(&disk, &history, 1, 4);
        let (copy, _) = recorded(&SimDisk::new(), &history, 1, 4);
        let (id, _) = store.deltas().unwrap()[1];
        disk::replace(&disk, &store.dir().join(id.to_string()), b"damage").unwrap();
        let window = Window { epoch: 1, after: 1, until: 13, prefix: b"" };
        let alone = all(&[&store], window);
        assert!(
            matches!(alone[4], Activity::Gap { first: 6, last: 9, cause: Some(_) }),
            "{alone:?}"
        );
        assert_eq!(alone.len(), 9);
        assert_eq!(all(&[&store, &copy], window), all(&[&copy], window));
    }
}
