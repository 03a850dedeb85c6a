//! Membership of the control group: forming it, adding and removing agents, re-forming it after a
//! loss of quorum, and authorizing callers.
//!
//! These modules use `Cluster`. The state that `Cluster` itself holds is in `group`.

pub(crate) mod address_change;
pub(crate) mod authorize;
pub(crate) mod catch_up;
pub(crate) mod clones;
pub(crate) mod form_group;
pub(crate) mod reconcile_group;
pub(crate) mod succession;
pub(crate) mod superseded_check;
pub(crate) mod vouch;
