//! The servers of an agent: the gRPC API for the command line, the gRPC API for other agents, and the
//! metrics endpoint.

pub(crate) mod audit;
mod guard;
mod keys;
pub(crate) mod listen;
mod logs;
pub(crate) mod metrics;
pub(crate) mod peer_service;
mod policy;
mod readers;
pub(crate) mod service;
mod specs;
