//! Simulates the life of a cluster with backups: the agents' real backup tasks and the real `restore`
//! run against a model of etcd, simulated disks and a simulated bucket.
//!
//! `life` injects writes, commands and faults, `calm` then ends the faults, and one of the `trials`
//! follows; `gaps` and `hosts` have further trials. `audit` compares the claims of `status` with the
//! files.

mod audit;
mod calm;
mod commands;
mod disasters;
mod faults;
mod gaps;
mod hosts;
pub(super) mod life;
pub(super) mod restore;
mod tests;
mod trials;
mod truth;
mod uploads;
mod workstation;
mod writes;
