//! The work on certificates that `pki` and `user` share.

pub(crate) mod agents;
pub(crate) mod locate;
pub(crate) mod names;
pub(crate) mod records;
pub(crate) mod revoke;
