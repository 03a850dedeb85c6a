//! The labels and headings of `top` and `status --watch`.

pub(crate) const HEALTHY: &str = "HEALTHY";
pub(crate) const DEGRADED: &str = "DEGRADED";
pub(crate) const UNKNOWN: &str = "UNKNOWN";
pub(crate) const STALE: &str = "STALE";
pub(crate) const PAUSED: &str = "PAUSED";
pub(crate) const RECOVERING: &str = "RECOVERING";
pub(crate) const ALL_AT_RISK: &str = "ALL DATA";
pub(crate) const ALL_SAVED: &str = "0 REVISIONS";
pub(crate) const NO_OPERATION: &str = "no operation is in progress";
pub(crate) const TOO_SMALL: &str = "smaller than";
pub(crate) const LOG_FAILED: &str = "cannot follow the log";
pub(crate) const REQUEST_RATE: &str = "requests/s";
