//! Errors in keys, certificates and TLS settings. Each message names the file, the problem and the
//! fix.

use std::{io, path::PathBuf};

use crate::role::Role;

/// An error in the TLS configuration or its files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}: {source}: {}", file.display(), remedy(source))]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{} holds no certificate: it must be PEM, with a block that begins with -----BEGIN CERTIFICATE-----", file.display())]
    NoCertificate { file: PathBuf },
    #[error("{} holds a certificate that cannot be read ({reason}): have it issued again", file.display())]
    BadCertificate { file: PathBuf, reason: String },
    #[error("{} holds no private key: it must be PEM, PKCS#8, PKCS#1 or SEC1", file.display())]
    NoKey { file: PathBuf },
    #[error("the private key in {} is encrypted: store it decrypted, with mode 0600", file.display())]
    EncryptedKey { file: PathBuf },
    #[error("{} holds a private key that cannot be used ({reason}): use RSA of 2048 bits and more, ECDSA or Ed25519", file.display())]
    BadKey { file: PathBuf, reason: String },
    /// The certificate was issued for another role or host.
    #[error("{} holds no certificate of the {role} of {host}, but of {found}: put this host's own in place", file.display())]
    NotOwn {
        file: PathBuf,
        /// The required role.
        role: Role,
        /// The required host.
        host: String,
        /// The certificate's subject.
        found: String,
    },
    #[error("the private key in {} does not belong to the certificate in {}: put the two files of one pair in place", key.display(), certificate.display())]
    KeyMismatch { certificate: PathBuf, key: PathBuf },
    #[error("the certificate in {} ({subject}) expired {at}: have a new one issued", file.display())]
    Expired {
        file: PathBuf,
        subject: String,
        /// The expiry time, in RFC 3339 format.
        at: String,
    },
    #[error("the certificate in {} ({subject}) is not valid before {from}: check the clock of this machine, or wait", file.display())]
    NotYetValid {
        file: PathBuf,
        subject: String,
        /// The start of validity, in RFC 3339 format.
        from: String,
    },
    /// The certificate has no subject alternative names, so no client can verify it.
    #[error("the certificate in {} ({subject}) names no host: have it issued with subject alternative names (the CN is not looked at)", file.display())]
    NoNames { file: PathBuf, subject: String },
    /// No CA in the bundle signed the certificate, or it does not allow the required usage.
    #[error("the certificate in {} is not good by the authorities in {} ({reason}): have it issued by one of them, or put the right bundle in place", file.display(), authorities.display())]
    Untrusted {
        file: PathBuf,
        /// The CA bundle.
        authorities: PathBuf,
        reason: String,
    },
    /// The certificate lacks a required host name.
    #[error("the certificate in {} ({subject}) is not valid for {host}, only for {names}: have it issued with that name", file.display())]
    LacksHost {
        file: PathBuf,
        subject: String,
        host: String,
        /// The names that the certificate has.
        names: String,
    },
    /// The key file is accessible to users other than its owner.
    #[error("the private key in {} has mode {mode:03o}, which lets others read it: chmod 600 it", file.display())]
    OpenKey {
        file: PathBuf,
        /// Permission bits.
        mode: u32,
    },
    #[error("{} is no certificate revocation list ({reason}): give one in PEM or DER", file.display())]
    BadRevocations { file: PathBuf, reason: String },
    /// The system has no CA bundle.
    #[error("no certificate authority of this machine was found: name the one to trust")]
    NoSystemRoots,
    /// The settings are invalid or contradict each other.
    #[error("{0}")]
    Settings(String),
    /// Generating a certificate or key failed.
    #[error("make a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    #[error("cannot write {}: {source}", file.display())]
    Write { file: PathBuf, source: io::Error },
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => "check the path",
        io::ErrorKind::PermissionDenied => {
            "make it readable for the user that this program runs as"
        }
        _ => "see to the file system",
    }
}
