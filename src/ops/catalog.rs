//! Reads backups: finds them (`discover`), selects a state (`restore_point`), reads its keys
//! (`read_keys`), measures them (`usage`) and compares two states (`net_change`, `deletions`).

pub mod deletions;
pub mod discover;
pub mod key_text;
pub mod lease_warning;
pub mod net_change;
pub mod read_keys;
pub mod restore_point;
pub mod usage;
