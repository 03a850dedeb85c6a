//! Rebuilds a cluster or its workstation from the backups and an offline key.

pub(crate) mod binaries;
pub(crate) mod hosts;
mod in_place;
mod operator;
pub mod source;
pub(crate) mod survivors;
pub mod workstation;
