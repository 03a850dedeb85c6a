//! Rebuilds a cluster or its workstation from the backups and an offline key.

pub mod source;
