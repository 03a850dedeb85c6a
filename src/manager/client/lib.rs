//! A gRPC client for the public API of any etcd member: health, status, membership, maintenance,
//! keys and watches.
//!
//! [`Client`] is the entry point. It connects on first use, reconnects after a failure and applies
//! a deadline to every call. It moves on to the next endpoint only if the call had no effect. A
//! [`Credential`] supplies tokens when authentication is enabled. [`ClientError::advice`] tells the
//! caller whether a retry is safe. The crate spawns no tasks of its own, but needs a tokio runtime.
//! It deliberately has no call that adds a voter (R6).

mod auth;
mod bulk;
mod changes;
mod connection;
mod dial;
mod error;
mod hash_poll;
mod hashes;
mod health;
mod keys;
mod members;
mod page;
mod space;
mod users;
mod v2;

pub use auth::Credential;
pub use bulk::Rejection;
pub use changes::{
    AuthState, WATCH_RESPONSE_BYTES_MAX, Watch,
    replay::{Replay, STOCK_CATCH_UP_MAX},
};
pub use connection::{Client, ClientOptions};
pub use dial::{on_socket, tls};
pub use error::{Advice, ClientError};
pub use hash_poll::{Confirmation, HashPoll, Scope, Voter};
pub use health::{HEALTH_KEY, Health};
pub use members::{Alarm, Member, MemberStatus};
pub use page::{cluster_release, page};
pub use v2::{V2Connection, V2Error};
pub use wire::etcdserverpb::AlarmType as AlarmKind;
