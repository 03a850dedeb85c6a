//! JWT keys, signing and verification, using aws-lc. The signing methods are those of golang-jwt,
//! including EdDSA, which etcd supports from 3.6.

use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    signature::{
        self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding,
        RsaKeyPair, UnparsedPublicKey, VerificationAlgorithm,
    },
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, pem::PemObject};
use state::ApiError;
use tls::Certificate;

/// A signing method, named as in a token's `alg` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Method(&'static str);

const METHODS: [Method; 13] = [
    Method("RS256"),
    Method("RS384"),
    Method("RS512"),
    Method("PS256"),
    Method("PS384"),
    Method("PS512"),
    Method("ES256"),
    Method("ES384"),
    Method("ES512"),
    Method("HS256"),
    Method("HS384"),
    Method("HS512"),
    Method("EdDSA"),
];

impl Method {
    pub(crate) fn find(name: &str) -> Option<Self> {
        METHODS.into_iter().find(|method| method.0 == name)
    }

    pub(super) fn name(self) -> &'static str {
        self.0
    }

    fn rsa_encoding(self) -> &'static dyn RsaEncoding {
        match self.0 {
            "RS256" => &signature::RSA_PKCS1_SHA256,
            "RS384" => &signature::RSA_PKCS1_SHA384,
            "RS512" => &signature::RSA_PKCS1_SHA512,
            "PS256" => &signature::RSA_PSS_SHA256,
            "PS384" => &signature::RSA_PSS_SHA384,
            _ => &signature::RSA_PSS_SHA512,
        }
    }

    fn ecdsa(self) -> &'static EcdsaSigningAlgorithm {
        match self.0 {
            "ES256" => &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
            "ES384" => &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
            _ => &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
        }
    }

    fn hmac(self) -> hmac::Algorithm {
        match self.0 {
            "HS256" => hmac::HMAC_SHA256,
            "HS384" => hmac::HMAC_SHA384,
            _ => hmac::HMAC_SHA512,
        }
    }

    fn verification(self) -> &'static dyn VerificationAlgorithm {
        match self.0 {
            "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
            "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
            "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
            "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
            "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
            "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
            "ES256" => &signature::ECDSA_P256_SHA256_FIXED,
            "ES384" => &signature::ECDSA_P384_SHA384_FIXED,
            "ES512" => &signature::ECDSA_P521_SHA512_FIXED,
            _ => &signature::ED25519,
        }
    }
}

/// A private key.
enum Private {
    Rsa(Box<RsaKeyPair>),
    Ecdsa(Box<EcdsaKeyPair>),
    Ed25519(Box<Ed25519KeyPair>),
}

enum Material {
    Shared(Box<hmac::Key>),
    Pair { private: Option<Private>, public: Vec<u8> },
}

/// A method with its keys.
pub(super) struct Keys {
    method: Method,
    material: Material,
}

impl Keys {
    /// Parses the key files: PEM, or the raw secret in the private key file for the HS methods.
    ///
    /// # Errors
    /// The keys are missing, malformed or mismatched. The text is etcd's where etcd has one.
    pub(super) fn read(
        method: Method,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
    ) -> Result<Self, String> {
        let private = private.filter(|file| !file.is_empty());
        let public = public.filter(|file| !file.is_empty());
        if method.0.starts_with("HS") {
            let secret = private.ok_or("missing key data: no key in priv-key")?;
            let material = Material::Shared(Box::new(hmac::Key::new(method.hmac(), secret)));
            return Ok(Self { method, material });
        }
        let private = private.map(|file| read_private(method, file)).transpose()?;
        let public = public.map(read_public).transpose()?;
        let own = private.as_ref().map(Private::public);
        let public = public.or(own).ok_or("missing key data: no key in priv-key or pub-key")?;
        let keys = Self { method, material: Material::Pair { private, public } };
        keys.fit_together()?;
        Ok(keys)
    }

    /// Checks that the public key verifies a signature made with the private key.
    fn fit_together(&self) -> Result<(), String> {
        if matches!(self.material, Material::Pair { private: None, .. }) {
            return Ok(());
        }
        let signature = self.sign(b"probe").map_err(|error| error.to_string())?;
        if self.verify(b"probe", &signature) {
            return Ok(());
        }
        Err("public and private keys don't match, or are too short (RSA: 2048 bits)".to_owned())
    }

    pub(super) fn method(&self) -> Method {
        self.method
    }

    pub(super) fn sign(&self, text: &[u8]) -> Result<Vec<u8>, ApiError> {
        let random = SystemRandom::new();
        let failed = |_unspecified| ApiError::Other("auth: failed to sign the token".into());
        match &self.material {
            Material::Shared(key) => Ok(hmac::sign(key, text).as_ref().to_vec()),
            Material::Pair { private: None, .. } => {
                let text = "auth: token signing attempted with verify-only key";
                Err(ApiError::Other(text.to_owned()))
            }
            Material::Pair { private: Some(Private::Rsa(pair)), .. } => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(self.method.rsa_encoding(), &random, text, &mut signature)
                    .map_err(failed)?;
                Ok(signature)
            }
            Material::Pair { private: Some(Private::Ecdsa(pair)), .. } => {
                Ok(pair.sign(&random, text).map_err(failed)?.as_ref().to_vec())
            }
            Material::Pair { private: Some(Private::Ed25519(pair)), .. } => {
                Ok(pair.try_sign(text).map_err(failed)?.as_ref().to_vec())
            }
        }
    }

    pub(super) fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            Material::Shared(key) => hmac::verify(key, text, signature).is_ok(),
            Material::Pair { public, .. } => {
                let key = UnparsedPublicKey::new(self.method.verification(), public);
                key.verify(text, signature).is_ok()
            }
        }
    }
}

impl Private {
    fn public(&self) -> Vec<u8> {
        match self {
            Self::Rsa(pair) => pair.public_key().as_ref().to_vec(),
            Self::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            Self::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }
}

fn read_private(method: Method, file: &[u8]) -> Result<Private, String> {
    let key = PrivateKeyDer::from_pem_slice(file)
        .map_err(|error| format!("priv-key is not a PEM private key: {error}"))?;
    let other = |error: aws_lc_rs::error::KeyRejected| {
        format!("priv-key is not a valid key for {}: {error}", method.0)
    };
    let der = key.secret_der();
    match method.0.get(..2) {
        Some("ES") => {
            let pair = EcdsaKeyPair::from_private_key_der(method.ecdsa(), der).map_err(other)?;
            Ok(Private::Ecdsa(Box::new(pair)))
        }
        Some("Ed") => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(other)?;
            Ok(Private::Ed25519(Box::new(pair)))
        }
        _ => {
            let pair = match &key {
                PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(der),
                _ => RsaKeyPair::from_pkcs8(der),
            };
            Ok(Private::Rsa(Box::new(pair.map_err(other)?)))
        }
    }
}

/// Parses a public key or a certificate. etcd's JWT library accepts both.
fn read_public(file: &[u8]) -> Result<Vec<u8>, String> {
    if let Ok(certificate) = CertificateDer::from_pem_slice(file) {
        return Certificate::public_key(&certificate)
            .map_err(|error| format!("pub-key is not a valid certificate: {error}"));
    }
    let key = SubjectPublicKeyInfoDer::from_pem_slice(file)
        .map_err(|error| format!("pub-key is not a PEM public key or certificate: {error}"))?;
    Ok(key.as_ref().to_vec())
}
