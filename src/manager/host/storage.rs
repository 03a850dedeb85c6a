//! A member's files on this host: its data directory, its record, and moving or transferring them.

pub(crate) mod data_dir;
pub(crate) mod guard;
pub(crate) mod node_records;
pub(crate) mod relocate;
pub(crate) mod resume;
pub(crate) mod scratch;
pub(crate) mod stock_database;
pub(crate) mod stock_member;
pub(crate) mod transfer;
pub(crate) mod v2_keys;
