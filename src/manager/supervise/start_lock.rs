//! Keeps the starts of one node apart from the inspections of its data directory. An inspection holds
//! shared locks on the WAL, and etcd exits if it cannot lock that.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::process::ProcessId;

/// Shared by inspections, and exclusive for a start. It is fair, so a series of inspections cannot
/// keep a node down.
#[derive(Debug, Clone, Default)]
pub struct StartLock(Arc<RwLock<Option<ProcessId>>>);

/// Held during a start, which stores its process here.
pub(crate) type StartGuard = OwnedRwLockWriteGuard<Option<ProcessId>>;

/// Delays any start of the node until it is dropped.
#[derive(Debug)]
pub struct InspectionGuard(OwnedRwLockReadGuard<Option<ProcessId>>);

impl StartLock {
    /// Waits until a start in progress is published.
    pub async fn for_inspection(&self) -> InspectionGuard {
        InspectionGuard(self.0.clone().read_owned().await)
    }

    pub(crate) async fn for_start(&self) -> StartGuard {
        self.0.clone().write_owned().await
    }
}

impl InspectionGuard {
    /// Whether the process of the last start is alive. It may not have locked its files yet, so they
    /// must not be inspected.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.0.as_ref().is_some_and(|process| process.is_alive().unwrap_or(true))
    }
}
