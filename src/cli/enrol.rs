//! The workstation's side of enrolment: `token` creates join tokens, and `complete` signs the
//! certificates of the hosts that wait with one. See docs/decisions/0034-enrolment.md.

mod complete;
pub(crate) mod ledger;
mod revoked;
pub(crate) mod tokens;

pub(crate) use complete::{complete, waiting};
pub(crate) use tokens::{check_can_enrol, invite, token_for};
