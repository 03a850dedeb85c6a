//! Compares maintenance calls with stock etcd: snapshots, alarms, defragmentation, downgrades,
//! hashes and metrics.

mod alerts;
mod backup;
mod calls;
mod dashboard;
mod hash;
mod housekeeping;
mod metrics;
