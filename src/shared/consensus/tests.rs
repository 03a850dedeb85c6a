//! Tests of complete members on simulated disks and a simulated network.

mod cluster;
mod elections;
mod external_record;
mod failover;
mod faults;
mod history;
mod host;
mod malformed;
mod membership;
mod random;
mod reads;
mod replication;
mod snapshots;
mod threads;
