//! The two forms of the gateway's JSON.

/// The major version of grpc-gateway that the gateway imitates. The versions differ in the JSON that
/// they accept and in the form of errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// etcd 3.5 and earlier.
    V1,
    /// etcd 3.6 and later.
    V2,
}
