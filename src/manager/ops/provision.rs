//! Sets up machines: the CA and context on the `workstation`, the programs over `ssh`, and the two
//! sides of enrolment, `join` on a host and `enrol` on the workstation. `readdress` moves them to
//! new addresses, and `eject` hands them over to systemd.

pub mod digests;
pub mod eject;
pub mod enrol;
pub mod join;
pub mod lost_cluster;
pub mod pending_rebuild;
pub mod readdress;
pub mod ssh;
mod uninstall;
pub mod workstation;
