//! Converts a stopped member's data directory in place, between stock etcd and `etcd-node`. See
//! docs/etcd-node/convert.md.
//!
//! Both programs use the same log and `.snap` files, so only the database changes. The file
//! `member/snap/db` decides who owns the directory: it is stock etcd's database, or the guard file.
//! Each direction builds the other database completely, and then replaces that file by one rename.
//!
//! ```text
//!  Locked::new ──> Locked::read ──> Stopped::stage ──> Staged::commit     stock etcd to etcd-node
//!                               └─> Stopped::export                       etcd-node to stock etcd
//! ```

mod directory;
mod error;
mod from_stock;
mod loaded;
#[cfg(test)]
mod tests;
mod to_stock;

pub use self::{
    directory::{Locked, Owner, Stopped},
    error::ConvertError,
    from_stock::Staged,
    to_stock::Exported,
};
