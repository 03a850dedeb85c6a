//! Client connections of a node: accepts them, limits them and serves HTTP/1.1 and HTTP/2 on them. This crate knows
//! nothing about the etcd server behind the routes.
//!
//! [`serve`] runs the accept loop of one [`Listener`] until its stop channel turns true, and spawns one task per
//! connection. That task performs the TLS handshake and also polls all calls of the connection, so a request is read,
//! handled and answered without a task switch. [`Routes`] dispatches gRPC calls straight to the [`DirectServices`] and
//! everything else to an axum router, which may include the JSON [`gateway`].
//!
//! ```text
//!  listener -> TLS -> connection (timeouts, pings) -> authority (etcdctl 3.4) -> hyper -> metered -> routes
//! ```
//!
//! [`admission`] shares file descriptors and memory among connections; the peer port uses it too. [`compat`] gives
//! generic errors the texts of Go's HTTP and gRPC libraries.

pub mod admission;
mod authority;
pub mod compat;
mod connection;
mod executor;
pub mod gateway;
pub mod large;
mod listen;
mod listener;
pub mod messages;
mod metered;
mod routes;
mod unread;

pub use self::{
    listen::{CertifiedName, KeepAlive, Terms, serve},
    listener::{Listener, SocketFile},
    routes::{DirectServices, Routes},
};
