//! Simulates the life of a cluster with backups: the agents' real backup tasks run against a model
//! of etcd, simulated disks and a simulated bucket.
//!
//! `life` injects writes, commands and faults, and `calm` then ends the faults. `audit` compares
//! the claims of `status` with the files.

mod audit;
mod calm;
mod faults;
pub(super) mod life;
pub(super) mod restore;
mod tests;
mod truth;
mod writes;
