//! Decides the next steps for a cluster. [`plan()`] takes a goal, the spec, an [`Observation`] of
//! the nodes and the recorded [`History`], and returns a [`Plan`]: ordered steps, and notes on
//! anything that is refused, blocked or waiting. The agent executes the first step, observes the
//! cluster again and asks for a new plan. [`render`] formats plans.
//!
//! Planning has four stages. `condition` reduces the facts about each node to a few states, `table`
//! maps those states to a decision, `goals` and `destroy` order the decisions into steps, and
//! `check` independently tests the result against the safety rules in docs/internals/invariants.md. The crate
//! is pure: it has no I/O, clock, randomness, tasks or channels.

mod account_change;
pub mod accounts;
mod action;
mod assessment;
mod capabilities;
mod change;
mod check;
pub mod compat;
mod condition;
mod conversion;
mod destroy;
mod downgrade;
mod etcd_version;
mod forecast;
mod goals;
mod instability;
pub mod known_faults;
mod learner;
mod membership;
pub mod mixed;
mod observation;
mod outage;
mod peer_urls;
mod planner;
mod preconditions;
mod quota;
mod release;
mod relocate;
pub mod render;
mod restart;
mod restart_delay;
pub mod review;
mod risks;
mod route;
pub mod sessions;
mod switch;
mod table;
mod tls;
pub mod view;

#[cfg(any(test, feature = "testing"))]
pub mod fixture;
#[cfg(test)]
mod tests;

pub use account_change::{AccountChange, KeyRange};
pub use action::{Action, Note, NoteKind, Plan};
pub use downgrade::spec_for_learner;
pub use instability::Instability;
pub use observation::{
    AgentState, Compatibility, DataDir, DataFormat, Fact, Health, History, HostCredentials, Member,
    MemberStatus, MoveTarget, NodeObservation, Observation, PastNode, Process, Role,
    RunningProcess, Storage, V2Data, program_not_asked,
};
pub use planner::plan;
