//! Creates the keys with which etcd signs JWTs.

use rcgen::KeyPair;

use crate::TlsError;

/// The contents of the files that `auth-token` names as `priv-key` and `pub-key`.
pub struct TokenKey {
    pub private: String,
    pub public: String,
}

impl std::fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenKey").finish_non_exhaustive()
    }
}

impl TokenKey {
    /// Creates a key for a `sign-method`. Returns `None` for an unknown method.
    ///
    /// # Errors
    /// [`TlsError::Issue`].
    pub fn generate(method: &str) -> Result<Option<Self>, TlsError> {
        let algorithm = match method {
            "RS256" | "RS384" | "RS512" | "PS256" | "PS384" | "PS512" => &rcgen::PKCS_RSA_SHA256,
            "ES256" => &rcgen::PKCS_ECDSA_P256_SHA256,
            "ES384" => &rcgen::PKCS_ECDSA_P384_SHA384,
            // HMAC takes the whole private file as its secret.
            "ES512" | "HS256" | "HS384" | "HS512" => &rcgen::PKCS_ECDSA_P521_SHA512,
            "EdDSA" => &rcgen::PKCS_ED25519,
            _ => return Ok(None),
        };
        let key = KeyPair::generate_for(algorithm)?;
        Ok(Some(Self { private: key.serialize_pem(), public: key.public_key_pem() }))
    }
}
