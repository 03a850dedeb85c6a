//! Maintenance calls beside the real etcd: backups that the real tools restore, alarms, defragmenting, downgrades, hashes.

mod alerts;
mod backup;
mod calls;
mod dashboard;
mod hash;
mod housekeeping;
mod metrics;
