//! Moves the watch back to a member on this host, for example after that member or the agent has restarted.
//!
//! Otherwise all hosts can end up recording from one member, and no host has correct deltas if that one is corrupt. The old watch
//! stays open until the new one has caught up with it, so a compaction during the move leaves no gap.

use std::time::Duration;

use client::Watch;
use tokio::time::{sleep, timeout};
use wire::etcdserverpb::WatchResponse;

use super::endpoints::{Connection, Endpoints};
use crate::cluster::AgentContext;

/// The pause before an attempt. It doubles after each watch that does not catch up, because a watch from history is expensive.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The time limit for a new watch to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// A watch that can replace the current one.
pub(super) struct Handover {
    pub(super) watch: Watch,
    /// Its first response that reaches the last recorded revision.
    pub(super) first: WatchResponse,
}

/// Withdraws the warning about failed attempts when they end.
struct Warning<'a>(&'a AgentContext);

impl Warning<'_> {
    fn set(&self, node: Option<String>) {
        self.0.backups.deltas.lock().unreached = node;
    }
}

impl Drop for Warning<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}

/// Returns once a watch on a member of this host has caught up. `recorded` returns the last revision that the current watch delivered.
pub(super) async fn to_own_member(
    cluster: &AgentContext,
    endpoints: &Endpoints,
    recorded: impl Fn() -> i64,
) -> (Connection, Handover) {
    let (mut pause, warning) = (PAUSE_MIN, Warning(cluster));
    loop {
        sleep(pause).await;
        let Some(connection) = endpoints.connect_own().await else {
            // `status` reports an unhealthy member anyway.
            warning.set(None);
            continue;
        };
        if let Ok(Some(handover)) = timeout(CATCH_UP_MAX, catch_up(&connection, &recorded)).await {
            return (connection, handover);
        }
        warning.set((pause == PAUSE_MAX).then_some(connection.endpoint.node));
        pause = PAUSE_MAX.min(2 * pause);
    }
}

async fn catch_up(connection: &Connection, recorded: impl Fn() -> i64) -> Option<Handover> {
    let mut watch = connection.client.watch_all_in_fragments(recorded().into()).await.ok()?;
    loop {
        let first =
            watch.next().await.ok().filter(|it| !it.canceled && it.compact_revision == 0)?;
        if reaches(&first, recorded()) {
            return Some(Handover { watch, first });
        }
    }
}

/// Whether a response has an event of this revision or a later one. It must then be kept, for the checksum of that revision.
fn reaches(response: &WatchResponse, revision: i64) -> bool {
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    last.is_some_and(|pair| pair.mod_revision >= revision)
}

#[cfg(test)]
mod tests {
    use wire::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn only_responses_before_the_recorded_revision_are_skipped() {
        let event = |mod_revision| Event {
            kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
            ..Event::default()
        };
        for (revisions, is_kept) in
            [(&[][..], false), (&[5, 6], false), (&[6, 7], true), (&[7], true), (&[6, 7, 8], true)]
        {
            let events = revisions.iter().copied().map(event).collect();
            let response = WatchResponse { events, ..WatchResponse::default() };
            assert_eq!(reaches(&response, 7), is_kept, "{revisions:?}");
        }
    }
}
