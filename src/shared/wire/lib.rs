//! Protobuf messages and gRPC services for the network and on-disk formats, generated from
//! `proto/`. The crate has no logic or tasks of its own.
//!
//! There is one module per protobuf package, with etcd's name where it has one. In `raftpb`,
//! `walpb`, `snappb` and `v2pb` (proto2), every scalar that Go marks non-nullable is written even
//! when it is zero, so encoded messages equal Go's byte for byte. `bytes` fields are
//! [`bytes::Bytes`]. A decoded field may keep the whole receive buffer alive, so copy it before
//! storing it for long.

mod codec;
mod encoded;
mod logged;

pub use self::encoded::Encoded;

macro_rules! package {
    ($(#[$doc:meta])* $module:ident, $file:literal) => {
        $(#[$doc])*
        pub mod $module {
            #![allow(
                unreachable_pub,
                missing_debug_implementations,
                unused_qualifications,
                clippy::all,
                clippy::pedantic,
                clippy::nursery,
                clippy::restriction,
                rustdoc::all,
                reason = "generated code"
            )]
            tonic::include_proto!($file);
        }
    };
}

package!(
    /** raft messages, entries and configuration changes. */
    raftpb,
    "raftpb"
);
package!(
    /** Records of the write-ahead log. */
    walpb,
    "walpb"
);
package!(
    /** Envelope of a `.snap` file. */
    snappb,
    "snappb"
);
package!(
    /** API v2 requests as logged. */
    v2pb,
    "v2pb"
);
package!(
    /** Key-value pairs and events. */
    mvccpb,
    "mvccpb"
);
package!(
    /** Users, roles, permissions. */
    authpb,
    "authpb"
);
package!(
    /** Stored leases and their forwarding. */
    leasepb,
    "leasepb"
);
package!(
    /** Membership requests of the log. */
    membershippb,
    "membershippb"
);
package!(
    /** The v3 client API and the raft log's request envelope. */
    etcdserverpb,
    "etcdserverpb"
);
package!(
    /** The lock service. */
    v3lockpb,
    "v3lockpb"
);
package!(
    /** The election service. */
    v3electionpb,
    "v3electionpb"
);
package!(
    /** The health service of gRPC. */
    healthpb,
    "grpc.health.v1"
);
package!(
    /** Traces for an OpenTelemetry collector. */
    otlp,
    "opentelemetry.proto.collector.trace.v1"
);
package!(
    /** The API of the agents. */
    agentpb,
    "agentpb"
);
package!(
    /** The format of backup deltas. */
    backuppb,
    "backuppb"
);

/// Descriptors of the client API, as an encoded `google.protobuf.FileDescriptorSet` with imports.
/// The `google.api.http` options give each method's path in the JSON gateway.
pub const API_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/api.bin"));

/// Descriptors of the log's requests and of stored users and roles, in the same encoding.
pub const LOG_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/log.bin"));
