//! This host's part in handling a divergent member: the health of its nodes, and the examination of a store file.

use control::{ControlState, Divergence, Finding};
use plan::{Fact, Health};
use serde::Deserialize;
use spec::Binary;
use supervise::child;

use crate::{
    host::Host,
    inspection::{Condition, Integrity},
    probe::Probe,
};

/// Why a store file was not examined.
#[derive(Debug, thiserror::Error)]
pub enum ExamineError {
    /// The node has never run here.
    #[error("its data directory is not recorded")]
    NoDirectory,
    /// The inspector failed.
    #[error("run `etcd-node inspect`")]
    Inspect(#[from] std::io::Error),
    /// The inspector's output is not understood.
    #[error("parse the output of `etcd-node inspect`")]
    Parse(#[from] serde_json::Error),
    /// The file is absent or unreadable.
    #[error("its database file is {0}")]
    Unavailable(Condition),
}

/// The fields needed from docs/etcd-node/inspect-json.md.
#[derive(Deserialize)]
struct Report {
    backend: Store,
}

#[derive(Deserialize)]
struct Store {
    integrity: Integrity,
    compacted_revision: Option<i64>,
    hash: Option<u32>,
}

/// R5: the health of a node that answers reads. The CORRUPT alarm is cluster-wide, so it makes every member unhealthy except
/// those of a majority that has outvoted another member.
pub(crate) fn health_of_answering(name: &str, probe: &Probe, state: &ControlState) -> Fact<Health> {
    let errors = probe.status.known().into_iter().flat_map(|status| &status.errors);
    let alarm = errors.into_iter().find(|text| text.contains("CORRUPT"));
    let agrees = |it: &Divergence| it.majority.iter().any(|node| node == name);
    Fact::Known(match (state.divergence(name), alarm) {
        (Some(divergence), _) => Health::Unhealthy(divergence.to_string()),
        (None, Some(alarm)) if !state.divergent.values().any(agrees) => {
            Health::Unhealthy(alarm.clone())
        }
        (None, _) => Health::Healthy,
    })
}

/// R8: reads the store file of a stopped node, independently of the process and the network that produced the outvoted hash.
///
/// # Errors
/// See [`ExamineError`].
pub async fn examine_store(
    host: &Host,
    node: &str,
    divergence: &Divergence,
) -> Result<Finding, ExamineError> {
    let paths = host.paths_of(node).ok_or(ExamineError::NoDirectory)?;
    let inspector = Binary::InTree.resolve(&host.settings.manager);
    let revision = divergence.revision;
    let guard = host.inspections.start_lock(node).for_inspection().await;
    let inspect = move || {
        if guard.has_started() {
            return Err(std::io::Error::other("the node is running"));
        }
        child::inspect_with_hash(&inspector, &paths, revision)
    };
    let document = tokio::task::spawn_blocking(inspect).await.map_err(std::io::Error::other)??;
    finding(serde_json::from_slice::<Report>(&document)?.backend, divergence)
}

fn finding(store: Store, divergence: &Divergence) -> Result<Finding, ExamineError> {
    let is_comparable = store.compacted_revision.unwrap_or(0).max(0) == divergence.compacted;
    match (&store.integrity.state, store.hash.filter(|_| is_comparable)) {
        (Condition::Corrupt, _) => Ok(Finding::Damaged),
        (Condition::Intact, None) => Ok(Finding::Incomparable),
        (Condition::Intact, Some(hash)) if hash == divergence.hash => Ok(Finding::Matches),
        (Condition::Intact, Some(_)) => Ok(Finding::Differs),
        _ => Err(ExamineError::Unavailable(store.integrity.state)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers safety rule R8 (docs/internals/invariants.md).
    #[test]
    fn only_a_damaged_or_differing_store_file_confirms_a_verdict() {
        let divergence = Divergence {
            cluster: 1.into(),
            member: 2.into(),
            revision: 9,
            compacted: 4,
            hash: 77,
            majority: Vec::new(),
            answer: String::new(),
            finding: None,
        };
        let confirms = |state: &str, compacted, hash| {
            let integrity = Integrity { state: state.into(), what: None };
            let store = Store { integrity, compacted_revision: Some(compacted), hash };
            finding(store, &divergence).is_ok_and(Finding::confirms)
        };
        assert!(confirms("corrupt", 4, None) && confirms("intact", 4, Some(78)));
        assert!(!confirms("intact", 4, Some(77)) && !confirms("intact", 5, Some(78)));
        assert!(!confirms("intact", 4, None) && !confirms("unreadable", 4, None));
    }
}
