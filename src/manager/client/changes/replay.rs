//! Replays the changes of a key or prefix from a member's own history.
//!
//! The watch covers all keys and is filtered here. Every revision then has an event, which shows where the replay ends. On etcd 3.4,
//! a watch of a prefix does not report reliably that it has caught up.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};
use wire::{
    agentpb::{KeyChange, ReplayBatch, ReplayQuery},
    etcdserverpb::{RangeRequest, WatchResponse},
    mvccpb::{KeyValue, event::EventType},
};

use super::Watch;
use crate::{bulk::Rejection, connection::Client, error::ClientError, health::HEALTH_KEY};

/// The most revisions that are fetched unasked from the history of a stock etcd. It sends 1,000 at a time, and for each batch reads all
/// the remaining ones under its store lock. `etcd-node` reads each revision once and needs no limit.
pub const STOCK_CATCH_UP_MAX: i64 = 50_000;

const CALL: &str = "watch";
/// After this long without a response, the replay checks for a compaction and returns an empty batch.
const IDLE_CHECK: Duration = Duration::from_secs(2);
/// etcd sends nothing until it has prepared a whole revision, however large.
const STALL_MAX: Duration = Duration::from_secs(160);

/// A replay in progress. It holds one fragment of events at a time.
#[derive(Debug)]
pub struct Replay {
    client: Client,
    /// `None` once the last revision is complete.
    watch: Option<Watch>,
    /// The version that a single key had at the start.
    initial: Option<KeyChange>,
    filter: Filter,
    last_response: Instant,
}

impl Client {
    /// Starts a replay. `query.until` must not be a future revision.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if the history no longer reaches back to `query.after`.
    pub async fn replay(&self, query: ReplayQuery) -> Result<Replay, ClientError> {
        // This read also logs in, which a watch cannot do.
        let key = if query.is_prefix { HEALTH_KEY.into() } else { query.key.clone() };
        let range = RangeRequest { key, revision: query.after, ..RangeRequest::default() };
        let pair = self.range_within(range, usize::MAX).await?.kvs.pop();
        let initial = pair.filter(|_| !query.is_prefix).map(|it| change(&query, &it, false));
        let watch = if query.after < query.until {
            Some(self.watch_all_in_fragments((query.after + 1).into()).await?)
        } else {
            None
        };
        let filter = Filter { revision: query.after, query };
        Ok(Replay { client: self.clone(), watch, initial, filter, last_response: Instant::now() })
    }
}

impl Replay {
    /// Returns the next changes, or `None` at the end. A batch may be empty, so that the caller hears from a slow member.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if a compaction overtakes the replay.
    pub async fn next(&mut self) -> Result<Option<ReplayBatch>, ClientError> {
        let changes = match (self.initial.take(), &mut self.watch) {
            (Some(initial), _) => vec![initial],
            (None, None) => return Ok(None),
            (None, Some(watch)) => match timeout(IDLE_CHECK, watch.next()).await {
                Ok(Ok(response)) => self.accept(response).await?,
                Ok(Err(status)) => return Err(self.lost(&status)),
                Err(_) => self.check_idle().await.map(|()| Vec::new())?,
            },
        };
        Ok(Some(ReplayBatch { changes, revision: self.filter.revision }))
    }

    async fn accept(&mut self, response: WatchResponse) -> Result<Vec<KeyChange>, ClientError> {
        self.last_response = Instant::now();
        if response.compact_revision != 0 {
            let message = "etcdserver: mvcc: required revision has been compacted";
            return Err(self.refused(Code::OutOfRange, message.to_owned()));
        }
        if response.canceled {
            return Err(self.refused(Code::FailedPrecondition, response.cancel_reason));
        }
        let selected = self.filter.select(&response);
        if let Some(revision) = selected.gap_after {
            self.read_at(revision).await?;
        }
        if selected.is_last {
            self.watch = None;
        }
        Ok(selected.changes)
    }

    /// Some releases silently drop the deletions of the revision at which they compact.
    async fn check_idle(&self) -> Result<(), ClientError> {
        match self.read_at(self.filter.revision).await {
            Err(error) if error.rejection() == Some(Rejection::Compacted) => Err(error),
            _ if self.last_response.elapsed() < STALL_MAX => Ok(()),
            _ => Err(ClientError::Deadline { call: CALL, endpoint: self.url(), limit: STALL_MAX }),
        }
    }

    async fn read_at(&self, revision: i64) -> Result<(), ClientError> {
        let key = HEALTH_KEY.into();
        let range = RangeRequest { key, revision, count_only: true, ..RangeRequest::default() };
        self.client.range_within(range, usize::MAX).await.map(drop)
    }

    fn lost(&self, status: &Status) -> ClientError {
        ClientError::Lost { call: CALL, endpoint: self.url(), reason: status.message().to_owned() }
    }

    fn refused(&self, code: Code, message: String) -> ClientError {
        ClientError::Refused { call: CALL, endpoint: self.url(), code, message }
    }

    fn url(&self) -> String {
        self.client.endpoints().collect()
    }
}

/// Selects the requested changes from the responses of the watch. Pure.
#[derive(Debug)]
struct Filter {
    query: ReplayQuery,
    /// The revision of the last event.
    revision: i64,
}

#[derive(Debug, Default)]
struct Selected {
    changes: Vec<KeyChange>,
    /// The first revision whose successor had no event.
    gap_after: Option<i64>,
    is_last: bool,
}

impl Filter {
    fn select(&mut self, response: &WatchResponse) -> Selected {
        let (query, mut selected) = (&self.query, Selected::default());
        for event in &response.events {
            let Some(pair) = &event.kv else { continue };
            if pair.mod_revision > self.revision + 1 && self.revision < query.until {
                selected.gap_after.get_or_insert(self.revision);
            }
            if pair.mod_revision > query.until {
                self.revision = query.until;
                return Selected { is_last: true, ..selected };
            }
            self.revision = pair.mod_revision;
            if pair.key == query.key || query.is_prefix && pair.key.starts_with(&query.key) {
                selected.changes.push(change(query, pair, event.r#type() == EventType::Delete));
            }
        }
        Selected { is_last: self.revision == query.until && !response.fragment, ..selected }
    }
}

fn change(query: &ReplayQuery, pair: &KeyValue, is_deletion: bool) -> KeyChange {
    KeyChange {
        revision: pair.mod_revision,
        // A copy does not keep the buffer with the value alive.
        key: Bytes::copy_from_slice(&pair.key),
        is_deletion,
        version: pair.version,
        lease: pair.lease,
        value_bytes: pair.value.len() as u64,
        value: if query.with_values { pair.value.clone() } else { Bytes::new() },
    }
}

#[cfg(test)]
mod tests {
    use wire::mvccpb::Event;

    use super::*;

    fn filter(is_prefix: bool) -> Filter {
        let query =
            ReplayQuery { key: "a".into(), is_prefix, after: 1, until: 3, with_values: false };
        Filter { query, revision: 1 }
    }

    fn response(puts: &[(i64, &'static str)], fragment: bool) -> WatchResponse {
        let event = |&(mod_revision, key): &(i64, &'static str)| {
            let pair =
                KeyValue { key: key.into(), value: "v".into(), mod_revision, ..Default::default() };
            Event { kv: Some(pair), ..Event::default() }
        };
        WatchResponse { events: puts.iter().map(event).collect(), fragment, ..Default::default() }
    }

    #[test]
    fn a_replay_ends_only_after_the_last_fragment_of_its_last_revision() {
        let mut filter = filter(true);
        let first = filter.select(&response(&[(2, "b"), (3, "a")], true));
        assert!(!first.is_last && first.gap_after.is_none());
        assert_eq!((first.changes[0].value.len(), first.changes[0].value_bytes), (0, 1));
        assert_eq!(filter.select(&response(&[(3, "ab")], true)).changes.len(), 1);
        assert!(filter.select(&response(&[], false)).is_last);
    }

    #[test]
    fn a_replay_of_a_key_skips_longer_keys_and_later_revisions() {
        let selected = filter(false).select(&response(&[(2, "a"), (3, "ab"), (4, "a")], true));
        assert!(selected.is_last && selected.changes.iter().map(|it| it.revision).eq([2]));
    }

    #[test]
    fn a_replay_notices_a_revision_without_events() {
        assert_eq!(filter(true).select(&response(&[(3, "a")], false)).gap_after, Some(1));
        assert_eq!(filter(true).select(&response(&[(2, "a"), (4, "a")], false)).gap_after, Some(2));
    }
}
