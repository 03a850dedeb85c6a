//! TLS for every listener and dialer of nodes and agents, and a small CA for the manager.
//!
//! [`ServerTls`] and [`ClientTls`] are built from [`ServerSettings`] and [`ClientSettings`]. They
//! check their files for changes at each handshake, so certificates rotate without a restart or a
//! background task. A connection never falls back to plain text. [`check()`] validates files before
//! use, and [`authority`] issues certificates. The cryptography is rustls with aws-lc-rs
//! ([`provider`]); see docs/internals/decisions/0010.

pub mod authority;
mod certificate;
mod chain;
mod check;
mod client;
mod error;
mod fallback;
mod file_cache;
#[cfg(test)]
mod fuzz;
mod host_files;
mod http1;
mod identity;
mod io;
pub mod issuer;
mod key;
mod listen;
mod peers;
mod pem;
pub mod provider;
mod reader;
mod refusals;
mod reload;
pub mod resolver;
mod revocation_watch;
mod revoked;
mod role;
mod roots;
mod scope;
pub mod self_signed;
mod server;
mod settings;
#[cfg(test)]
mod tests;
pub mod token_key;
mod verify;

pub use self::{
    certificate::{Certificate, shown as shown_time},
    check::{Usage, check, is_pair, is_signed_by},
    client::ClientTls,
    error::TlsError,
    http1::Http1Client,
    identity::Identity,
    io::TlsIo,
    listen::{accept, listen},
    refusals::Refusals,
    revocation_watch::RevocationWatch,
    role::{HOST_URN, ROLE_URN, Role},
    server::{HANDSHAKE_LIMIT, HandshakeError, ServerTls, admit},
    settings::{
        Allowed, CertificateFiles, ClientSettings, Clients, ExpectedIdentity, Roots,
        ServerSettings, Suites, Version,
    },
};
