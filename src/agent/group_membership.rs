//! Membership of the control group: forming it, adding and removing agents, re-forming it after a
//! loss of quorum, and authorizing callers.
//!
//! These modules use `Cluster`. The state that `Cluster` itself holds is in `group`.

pub(crate) mod calls;
pub(crate) mod clones;
pub(crate) mod current;
pub(crate) mod form_group;
pub(crate) mod keep_group;
pub(crate) mod succession;
pub(crate) mod superseded_check;
pub(crate) mod vouch;
