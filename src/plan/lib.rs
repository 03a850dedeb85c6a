//! The decision what to do next, as a pure function: facts and a goal in, a [`Plan`] out that the safety rules have judged. No
//! clock, no IO, no chance.

mod action;
mod assessment;
mod change;
mod check;
mod comparison;
mod condition;
mod forecast;
mod goals;
mod membership;
mod observation;
mod peer_urls;
mod planner;
mod preconditions;
mod relocate;
pub mod render;
mod restart;
mod table;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;

pub use action::{Action, NoteKind, Plan};
pub use comparison::{Answer, Digest, Majority, Verdict};
pub use observation::{
    AgentState, DataDir, Fact, Health, History, Member, MemberStatus, MoveTarget, NodeObservation,
    Observation, PastNode, Process, Role, RunningProcess, Storage, program_not_asked,
};
pub use planner::plan;

// Tests of the crates above include `fixture.rs` too, where this crate has its name.
#[cfg(test)]
extern crate self as plan;
