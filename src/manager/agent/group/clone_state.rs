//! The results of the checks in `clones`, for the other parts of the agent.

use std::{collections::BTreeMap, sync::OnceLock};

use parking_lot::Mutex;

/// Findings about clones.
#[derive(Debug, Default)]
pub(crate) struct Clones {
    /// Set once this agent knows that it is a clone; it then takes no part in anything until it is reset.
    pub(crate) refusal: OnceLock<String>,
    /// By host, why the leader agent does not accept the agent there.
    pub(crate) suspects: Mutex<BTreeMap<String, String>>,
}

impl Clones {
    /// Why this agent refuses all work, and how to reset it.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.refusal.get().cloned()
    }
}
