//! The replicated state machine. The same log produces the same state on every member, including Go
//! etcd members.
//!
//! The node's apply thread owns the [`Machine`] and feeds it committed entries. [`Kv`],
//! [`Membership`], [`Alarms`], [`Lessor`] and [`Auth`] are shared with the threads that serve
//! reads. [`validate`] checks requests before they are proposed.
//!
//! The crate has no background threads or tasks. To stay deterministic it uses no clock, no
//! randomness and no hash map iteration order. [`StockMembers`] is its only input besides the log.

mod alarm;
mod auth;
mod entry;
mod error;
mod gojson;
mod kv;
mod lease;
mod machine;
pub mod membership;
pub mod quota;
mod renewal;
mod unknown_fields;
mod v2;
pub mod validate;

pub use alarm::Alarms;
pub use auth::{Auth, AuthEvent, Identity, Password, Readable, hash_password, needs_admin};
pub use entry::{Envelope, v3_op};
pub use error::{ApiError, StateError};
pub use gojson::to_string as to_go_json;
pub use kv::{
    CompactStep, Counts, EventPage, EventsError, HashKv, KeepRecord, Kv, LoadedKeys, RangePage,
    RecordSize, check_key_row, satisfies,
};
pub use lease::{LeaseChange, LeaseOptions, LeaseTerms, Lessor};
pub use machine::{Applied, Interest, Machine, MachineOptions, Response, StockMembers};
pub use membership::{Attributes, Member, MemberEvent, Membership, cluster_id, member_id};
pub use renewal::{disable_auth, renew};
pub use v2::{
    Action as V2Action, DEPTH_MAX as V2_DEPTH_MAX, Event as V2Event, Expiration as V2Expiration,
    NodeView as V2Node, Sink as V2Sink, Stats as V2Stats, V2Error, V2Store, Watch as V2Watch,
    WatchOptions as V2WatchOptions, text_of as v2_text, v2_content, v2_keys, with_v2_keys,
};
