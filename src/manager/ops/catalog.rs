//! Reads backups: finds them (`discover`), selects a state (`restore_point`), reads its keys
//! (`read_keys`), measures them (`usage`) and compares two states (`net_change`, `deletions`).
//! `history`, `jobs`, `loss` and `included` are for the backups of unmanaged clusters.

pub mod damage;
pub mod deletions;
pub mod discover;
pub(crate) mod history;
pub mod included;
pub(crate) mod jobs;
pub mod key_text;
pub mod latest;
pub mod loss;
pub mod net_change;
pub mod read_keys;
pub mod restore_point;
pub mod usage;
