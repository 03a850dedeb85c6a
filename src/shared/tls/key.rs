//! Generates the private keys of certificates.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

/// Generates a P-256 key. The curve is explicit, because rcgen's default differs between versions.
pub(crate) fn generate() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
