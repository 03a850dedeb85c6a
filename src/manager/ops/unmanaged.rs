//! Diagnoses and backs up a cluster that no agent manages. Nothing here changes the cluster.

pub mod create;
mod cure;
mod destination;
mod epoch;
pub mod export;
pub mod health;
pub mod local;
pub mod log;
mod retry;
pub mod service;
pub mod snapshot;
