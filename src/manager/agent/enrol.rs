//! Enrolment: how a new host obtains its certificates (docs/internals/decisions/0034-enrolment.md).
//!
//! The workstation creates a [`Token`] for one host, and `etcd-manager join` stores it there as a
//! [`Pending`] enrolment. The agent then waits on its port until an operator of the token's CA
//! connects and signs its issuer request ([`protocol`]).

mod pending;
pub mod protocol;
mod socket;
mod token;
mod wait;

pub use pending::Pending;
pub use token::{HostSetup, Secret, Token, TokenError};
pub(crate) use wait::wait;
