//! Errors in keys, certificates and TLS settings. Each message names the file, the problem and the
//! fix.

use std::{io, path::PathBuf};

use crate::role::Role;

/// An error in the TLS configuration or its files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}: {source}. {}", file.display(), remedy(source))]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("no certificate found in {}: expected a PEM block starting with -----BEGIN \
         CERTIFICATE-----", file.display())]
    NoCertificate { file: PathBuf },
    #[error("cannot parse the certificate in {}: {reason}. Reissue it", file.display())]
    BadCertificate { file: PathBuf, reason: String },
    #[error("no private key found in {}: expected a PEM file in PKCS#8, PKCS#1 or SEC1 format", file.display())]
    NoKey { file: PathBuf },
    #[error("the private key in {} is encrypted. Store it unencrypted, with mode 0600", file.display())]
    EncryptedKey { file: PathBuf },
    #[error("cannot use the private key in {}: {reason}. Use an RSA key of at least 2048 bits, or an \
         ECDSA or Ed25519 key", file.display())]
    BadKey { file: PathBuf, reason: String },
    /// The certificate was issued for another role or host.
    #[error("the certificate in {} was not issued for the {role} on {host}: its subject is {found}. \
         Install this host's own certificate", file.display())]
    NotOwn {
        file: PathBuf,
        /// The required role.
        role: Role,
        /// The required host.
        host: String,
        /// The certificate's subject.
        found: String,
    },
    #[error("the private key in {} does not match the certificate in {}. Install a matching pair", key.display(), certificate.display())]
    KeyMismatch { certificate: PathBuf, key: PathBuf },
    #[error("the certificate in {} ({subject}) expired at {at}. Issue a new one", file.display())]
    Expired {
        file: PathBuf,
        subject: String,
        /// The expiry time, in RFC 3339 format.
        at: String,
    },
    #[error("the certificate in {} ({subject}) is not valid before {from}. Check this host's clock, \
         or wait until then", file.display())]
    NotYetValid {
        file: PathBuf,
        subject: String,
        /// The start of validity, in RFC 3339 format.
        from: String,
    },
    /// The certificate has no subject alternative names, so no client can verify it.
    #[error("the certificate in {} ({subject}) names no host. Reissue it with subject alternative \
         names; the common name is ignored", file.display())]
    NoNames { file: PathBuf, subject: String },
    /// No CA in the bundle signed the certificate, or it does not allow the required usage.
    #[error("cannot verify the certificate in {} against the CA bundle {}: {reason}. {remedy}", file.display(), authorities.display())]
    Untrusted {
        file: PathBuf,
        /// The CA bundle.
        authorities: PathBuf,
        reason: String,
        remedy: &'static str,
    },
    /// The certificate lacks a required host name.
    #[error("the certificate in {} ({subject}) is not valid for {host}, only for {names}. Reissue it \
         with the missing name", file.display())]
    LacksHost {
        file: PathBuf,
        subject: String,
        host: String,
        /// The names that the certificate has.
        names: String,
    },
    /// The key file is accessible to users other than its owner.
    #[error("the private key in {} has mode {mode:03o}, so other users can access it. Run `chmod 600` \
         on the file", file.display())]
    OpenKey {
        file: PathBuf,
        /// Permission bits.
        mode: u32,
    },
    #[error("cannot parse the certificate revocation list {}: {reason}. Provide it in PEM or DER \
         format", file.display())]
    BadRevocations { file: PathBuf, reason: String },
    #[error(
        "cannot install the host's issuer: {reason}. Check this host's clock and name, then try again"
    )]
    IssuerRefused { reason: String },
    #[error("cannot install the CA bundle, because it rejects {}: {reason}. Reissue that certificate first", file.display())]
    BundleRefused { file: PathBuf, reason: String },
    /// The CA has a path length of 0, as earlier releases created it.
    #[error(
        "the CA ({subject}) cannot sign issuers for hosts, because an earlier release created it. \
         Replace it with `etcd-manager pki rotate`"
    )]
    NoIssuers { subject: String },
    /// The system has no CA bundle.
    #[error("no system CA bundle found. Specify the CA file to trust")]
    NoSystemRoots,
    /// The settings are invalid or contradict each other.
    #[error("{0}")]
    Settings(String),
    /// Generating a certificate or key failed.
    #[error("cannot generate a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    #[error("cannot write {}: {source}", file.display())]
    Write { file: PathBuf, source: io::Error },
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => "Check the path",
        io::ErrorKind::PermissionDenied => "Make it readable by the user that runs this program",
        _ => "Check the file system",
    }
}
