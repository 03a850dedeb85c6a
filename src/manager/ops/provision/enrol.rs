//! The workstation's side of enrolment: `tokens` creates join tokens, and `complete` signs the
//! certificates of the hosts that wait with one. See docs/internals/decisions/0034-enrolment.md.

mod complete;
pub mod ledger;
mod revoked;
pub mod tokens;

pub(crate) use self::{complete::check_joined, tokens::token_for};
pub use self::{
    complete::{complete, waiting},
    tokens::{check_can_enrol, invite},
};
