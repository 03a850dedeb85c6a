//! Records the restarts of hung processes, so that their limits outlast an agent (R16).

use crate::state::{ControlState, Rejected};

const KEPT_MAX: usize = 10;

impl ControlState {
    /// R11: a pause, a request, a drain or another restart since the check invalidates it.
    pub(super) fn note_hung(&mut self, checked_at: u64, at_ms: u64) -> Result<(), Rejected> {
        if checked_at != self.event_number || self.defragmentation.is_some() {
            return Err(Rejected::NotNow("another operation started first".to_owned()));
        }
        if self.hung_restarts_ms.len() == KEPT_MAX {
            self.hung_restarts_ms.remove(0);
        }
        self.hung_restarts_ms.push(at_ms);
        Ok(())
    }
}
