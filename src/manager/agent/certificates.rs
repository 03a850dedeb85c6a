//! Certificates of hosts that have an issuer: renewal, revocation, and the call through which an
//! operator rotates the CA. See docs/internals/decisions/0032.

pub(crate) mod call;
pub(crate) mod lapsed;
pub(crate) mod refusal;
mod registry;
pub(crate) mod renewal;
pub(crate) mod revocation;
pub(crate) mod store_ca;
