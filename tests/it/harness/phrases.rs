//! The parts of our own messages that system tests look for, by topic.
//!
//! Prefer an exit status, an error code, a JSON field or the real effect. Add a phrase only where
//! the message alone distinguishes two cases, or where the message is the behaviour under test.
//! Names, paths, numbers, commands and etcd's own texts stay in the tests.
//!
//! tests/tidy/wording.rs checks that every phrase is still in the source. Otherwise a reworded
//! message would satisfy any assertion that the phrase is absent.

pub(crate) mod access;
pub(crate) mod adoption;
pub(crate) mod agent;
pub(crate) mod backup;
pub(crate) mod change;
pub(crate) mod deltas;
pub(crate) mod health;
pub(crate) mod live;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod storage;
pub(crate) mod update;
