//! This host's part in a recovery from quorum loss.
//!
//! The leader agent drives a recovery through committed tasks, and the `lineage` crate makes the decisions. Each host fences its
//! voters and reports their log positions ([`promise`], [`attest`]), then builds and installs the members of the new cluster
//! generation ([`rebuild`]). [`voters`] produces the same report without changing anything.

mod attest;
mod boot_check;
pub(crate) mod error;
mod evidence;
pub(crate) mod promise;
pub(crate) mod rebuild;
pub(crate) mod scratch_member;
pub(crate) mod stock;
pub(crate) mod voters;
pub(crate) mod watched_tool;
