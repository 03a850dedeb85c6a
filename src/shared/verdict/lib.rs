//! Decides whether data can be trusted. The agents, backups by endpoints, `doctor`, the drill and
//! `rescue` collect the evidence, and all of them call this crate for the decision.
//!
//! [`HashVerdict`] compares the members' hashes, [`source`] decides whether other members confirm
//! the source of a backup, and [`restored`] whether a test restore has passed. A backup is verified
//! only with a [`Confirmed`] and a [`Pass`], which no other crate can construct. The crate is pure.

mod comparison;
mod hashes;
mod restore;
mod source;

pub use comparison::{Agreement, Comparison};
pub use hashes::{Answers, Digest, HashResponse, HashVerdict, KeysHash, Majority};
pub use restore::{
    Difference, Expected, NotPassed, Observed, Pass, StoreFacts, V2Content, restored,
};
pub use source::{Confirmed, Doubt, Source, confirmed, source};
