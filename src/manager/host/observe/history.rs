//! The planner's view of the control state: the recorded cluster, nodes and operator decisions.

use control::ControlState;
use plan::{Fact, History, PastNode};
use spec::Loaded;

/// Extracts the planner's history from the control state.
pub fn history(state: &ControlState) -> History {
    let recorded = state.nodes.iter().filter_map(|(name, record)| {
        let record = PastNode {
            formed: record.member(),
            host: record.host.clone(),
            data_dir: record.data_dir.as_ref()?.into(),
            wal_dir: record.wal_dir.as_ref().map(Into::into),
            moving: record.moving.as_ref().map(|(relocation, _)| relocation.clone()),
        };
        Some((name.clone(), record))
    });
    History {
        lineage: Fact::Known(state.lineage().cloned()),
        nodes: recorded.collect(),
        stopped: state.stopped(),
        drained: state.drained(),
        lost: state.lost.clone(),
        divergent: state.divergences().map(|(node, _)| node.clone()).collect(),
        is_started: state.spec.is_some() && state.started_revision == state.spec_revision(),
    }
}

/// Like [`history`] for any spec. Only the committed one can count as started.
pub fn history_for(state: &ControlState, loaded: &Loaded) -> History {
    let is_desired = state.spec.as_ref().is_some_and(|spec| spec.digest == loaded.digest);
    let history = history(state);
    History { is_started: history.is_started && is_desired, ..history }
}
