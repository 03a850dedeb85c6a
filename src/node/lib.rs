//! An etcd member: the server round consensus and state. `run` is the life of its process.
//!
//! ```text
//!  config ──> startup ──> server <── api   (clients)
//!                           ▲ └────> peer  (members)
//!                          run, logging
//! ```

mod admission;
pub mod allocator;
mod api;
pub mod auth;
pub mod config;
pub mod discovery;
mod expiry;
pub mod image;
pub mod inspect;
mod leases_http;
pub mod logging;
pub mod managed;
mod members_http;
pub mod peer;
pub mod restore;
pub mod run;
pub mod server;
pub mod startup;
pub mod traces;
mod watch;

/// The etcd release whose behaviour this member claims: a compatibility level, not our version.
pub const VERSION: &str = "3.5.21";

/// [`VERSION`], parsed.
fn own_version() -> semver::Version {
    semver::Version::parse(VERSION).expect("our version is X.Y.Z: a test says so")
}
