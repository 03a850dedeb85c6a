//! Writes a managed member's high-water mark into its record, about once a second, off the commit path (R17).

use std::{sync::Arc, time::Duration};

use base::{ErrorChain, Index, Revision, Term};
use consensus::{Role, Status};
use lineage::HighWater;
use records::Record;

use super::{Server, stop::StopReason};

const MARK_EVERY: Duration = Duration::from_secs(1);

/// Updates the mark until the member stops. A write failure stops the member.
pub(super) async fn run(server: Arc<Server>, record: Arc<Record>) {
    let mut written = HighWater::default();
    let mut pace = tokio::time::interval(MARK_EVERY);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        pace.tick().await;
        let mark = mark(&server.raft_status(), Revision::new(server.kv().revision()));
        if mark == written || mark.term == Term::new(0) {
            continue;
        }
        let target = Arc::clone(&record);
        match tokio::task::spawn_blocking(move || target.write(&mark)).await {
            Ok(Ok(())) => written = mark,
            Ok(Err(error)) => {
                let text = ErrorChain(&error).to_string();
                let text = format!("the record cannot be written any more: {text}");
                return StopReason::failed(&server.stop, text);
            }
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Derives the mark from raft's status. A status is published between raft steps, so everything in
/// it is synced to the log. A follower's entries beyond the commit index may still be replaced
/// within its term, so they are excluded. A leader never truncates its log during its term.
fn mark(status: &Status, revision: Revision) -> HighWater {
    let commit = status.commit.min(status.last_index);
    let acknowledged: Index = match status.role {
        Role::Leader => status.last_index,
        Role::Follower | Role::PreCandidate | Role::Candidate => commit,
    };
    HighWater { term: status.term, acknowledged, commit, revision }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_excludes_uncommitted_entries_of_a_follower() {
        let mut status = Status {
            term: Term::new(3),
            commit: Index::new(7),
            last_index: Index::new(9),
            ..Status::default()
        };
        assert_eq!(mark(&status, Revision::new(1)).acknowledged, Index::new(7));
        status.role = Role::Leader;
        assert_eq!(mark(&status, Revision::new(1)).acknowledged, Index::new(9));
    }
}
