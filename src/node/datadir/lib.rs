//! The files of a stopped member. Nothing in this crate runs a server, spawns a task or uses the network.
//!
//! [`Layout`] names the paths in a data directory. [`inspect`] reports its contents and any damage, and [`image`] writes
//! its complete state to one snapshot file. Both read the data directories of Go etcd too, change nothing in them, and
//! hold a shared lock so that the member cannot start meanwhile. [`export`] and [`import_snapshot_db`] convert between
//! the store and the bbolt format of snapshots and backups; a running node uses them as well. [`convert`] hands a whole
//! directory from stock etcd to `etcd-node`, and back. [`v2_keys`] also reads the files of a running member.
//! Between two `etcd-node` members, [`rows`] replaces bbolt.

pub mod convert;
pub mod export;
pub mod image;
mod import;
pub mod import_cache;
pub mod inspect;
mod layout;
mod replayed_auth;
pub mod rows;
mod sparse;
pub mod stock;
mod stopped_log;
pub mod v2_keys;

pub use self::{
    import::{
        import_checked, import_snapshot_db, import_without_keys, install_store, is_store,
        received_index, replace_failed,
    },
    layout::{GUARD, Layout, UNFINISHED},
    replayed_auth::ReplayedAuth,
};
