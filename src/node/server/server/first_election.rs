//! Shortens the first election after startup. Once a quorum is connected and no leader is known,
//! most of the election timeout is skipped. A new or restored cluster elects a leader at once.

use std::{sync::Arc, time::Duration};

use super::Server;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// As in etcd.
const GIVE_UP: Duration = Duration::from_secs(5);
/// Ticks left for an existing leader to make contact before this member campaigns.
const TICKS_LEFT: usize = 2;

/// Returns once a leader is known, the ticks were advanced, or the timeout expires.
pub(super) async fn run(server: Arc<Server>, election_ticks: usize) {
    let mut status = server.raft_status.clone();
    let mut stop = server.stop.subscribe();
    let connected = async {
        // A single voter elects itself immediately.
        while server.membership.voters().len() < 2 || !server.reaches_quorum() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = connected => {
            let ticks = election_ticks.saturating_sub(TICKS_LEFT);
            tracing::debug!(ticks, "a quorum is connected; fast-forwarding election ticks");
            // Any election raises the term above 1, so no leader is disturbed.
            let has_never_voted = server.raft_status.borrow().term.get() <= 1;
            if has_never_voted && server.connected_voters().iter().min() == Some(&server.member) {
                server.raft.campaign();
            }
            server.raft.advance_ticks(ticks);
        }
        _ = status.wait_for(|status| status.leader.is_some()) => {}
        _ = stop.wait_for(Option::is_some) => {}
        () = tokio::time::sleep(GIVE_UP) => {}
    }
}
