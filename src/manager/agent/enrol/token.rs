//! The join token: its content, its text form, and the proof that a host holds it.

use std::{
    fmt,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Starts every token. The format's version and a dot follow.
const PREFIX: &str = "etcd-join-";
const VERSION: &str = "1";
/// The length of the checksum that detects damage in transit. It does not authenticate the token.
const CHECKSUM_BYTES: usize = 8;
/// The last second of the year 9999, the latest time that can be displayed.
const EXPIRY_MAX: u64 = 253_402_300_799;

/// Permission for one host to enrol in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub cluster: String,
    /// As written in the spec.
    pub host: String,
    /// The agent port.
    pub port: u16,
    /// Seconds since the Unix epoch.
    pub expires: u64,
    /// The CA bundle, as PEM. The host accepts only operators of this CA.
    pub ca: String,
    pub secret: Secret,
    /// The serial number of the issuer that this host had before it left the cluster. A host that
    /// still has that issuer enrols again.
    pub replaces: Option<String>,
    pub setup: HostSetup,
}

/// The parts of the spec that `join` needs to prepare the host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSetup {
    /// The spec's `[tls] dir`.
    pub pki: PathBuf,
    /// The user that nodes run as.
    pub user: Option<String>,
    /// This and the following lists extend the defaults of `[allow]` in `agent.toml`.
    pub data_roots: Vec<PathBuf>,
    pub binaries: Vec<PathBuf>,
    pub hooks: Vec<PathBuf>,
    pub environment: Vec<String>,
    /// The files outside `pki`. `None` in the token of a release that did not list them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<PathBuf>>,
}

/// The reason why a text is not a usable token. No variant contains any of that text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token is empty")]
    Empty,
    #[error("this is not a join token, which starts with `{PREFIX}`")]
    Foreign,
    #[error("the token is damaged or incomplete")]
    Damaged,
    #[error("the token comes from a newer etcd-manager; upgrade this one")]
    Newer,
}

impl Token {
    /// The token as one line. It contains the secret.
    #[must_use]
    pub fn text(&self) -> String {
        let mut bytes = serde_json::to_vec(self).expect("a spec's paths are UTF-8");
        let checksum = Sha256::digest(&bytes);
        bytes.extend_from_slice(&checksum[..CHECKSUM_BYTES]);
        format!("{PREFIX}{VERSION}.{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses a token. Ignores whitespace, byte order marks and quotes, and accepts the UTF-16 that
    /// PowerShell writes.
    pub fn parse(bytes: &[u8]) -> Result<Self, TokenError> {
        let is_significant = |byte: &&u8| byte.is_ascii_graphic() && !b"\"'".contains(byte);
        let text: String = bytes.iter().filter(is_significant).map(|it| char::from(*it)).collect();
        if text.is_empty() {
            return Err(TokenError::Empty);
        }
        let rest = text.strip_prefix(PREFIX).ok_or(TokenError::Foreign)?;
        let (version, body) = rest.split_once('.').ok_or(TokenError::Damaged)?;
        if version != VERSION {
            return Err(version.parse::<u8>().map_or(TokenError::Damaged, |_| TokenError::Newer));
        }
        Self::decode(body).ok_or(TokenError::Damaged)
    }

    fn decode(body: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(body).ok()?;
        let (json, checksum) = bytes.split_at(bytes.len().checked_sub(CHECKSUM_BYTES)?);
        if Sha256::digest(json)[..CHECKSUM_BYTES] != *checksum {
            return None;
        }
        serde_json::from_slice(json).ok()
    }

    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.expires.min(EXPIRY_MAX))
    }
}

/// The random part of a token. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(String);

impl Secret {
    #[must_use]
    pub fn generate() -> Self {
        Self(URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()))
    }

    /// Identifies the token without revealing the secret.
    #[must_use]
    pub fn id(&self) -> String {
        base::hex(&Sha256::digest(self.0.as_bytes())[..8])
    }

    /// Binds the secret to a host and to its certificate request, which contains its public key. A
    /// captured proof is therefore useless for any other key.
    #[must_use]
    pub fn prove(&self, host: &str, request: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.key(), &statement(host, request)))
    }

    /// Verifies a proof in constant time.
    #[must_use]
    pub fn accepts(&self, host: &str, request: &str, proof: &str) -> bool {
        let verify = |tag: Vec<u8>| hmac::verify(&self.key(), &statement(host, request), &tag);
        URL_SAFE_NO_PAD.decode(proof).is_ok_and(|tag| verify(tag).is_ok())
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.id())
    }
}

fn statement(host: &str, request: &str) -> Vec<u8> {
    format!("etcd-manager enrolment 1\0{host}\0{request}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token {
            cluster: "prod".to_owned(),
            host: "10.0.0.1".to_owned(),
            port: 2378,
            expires: 1_800_000_000,
            ca: "CA".to_owned(),
            secret: Secret::generate(),
            replaces: None,
            setup: HostSetup::default(),
        }
    }

    #[test]
    fn a_token_survives_editors_and_shells() {
        let token = token();
        let text = token.text();
        let wrapped: Vec<&[u8]> = text.as_bytes().chunks(40).collect();
        let utf16 = format!("\u{feff}{text}\r\n");
        for form in [
            format!("\u{feff}  {text}\r\n\r\n").into_bytes(),
            format!("\"{text}\"").into_bytes(),
            wrapped.join(&b"\r\n    "[..]),
            utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ] {
            assert_eq!(Token::parse(&form).as_ref(), Ok(&token));
        }
    }

    #[test]
    fn any_truncation_or_changed_character_is_detected() {
        let text = token().text().into_bytes();
        for at in 0..text.len() {
            assert!(Token::parse(&text[..at]).is_err(), "cut at {at}");
            let mut changed = text.clone();
            changed[at] = if text[at] == b'A' { b'B' } else { b'A' };
            assert!(Token::parse(&changed).is_err(), "changed at {at}");
        }
        assert_eq!(Token::parse(b" \n"), Err(TokenError::Empty));
        assert_eq!(Token::parse(b"[cluster]"), Err(TokenError::Foreign));
        assert_eq!(Token::parse(b"etcd-join-2.AAAA"), Err(TokenError::Newer));
    }

    #[test]
    fn a_proof_holds_only_for_its_secret_host_and_request() {
        let secret = Secret::generate();
        let proof = secret.prove("a", "request");
        assert!(secret.accepts("a", "request", &proof));
        assert!(!secret.accepts("a", "another request", &proof));
        assert!(!secret.accepts("b", "request", &proof));
        assert!(!secret.accepts("a", "request", ""));
        assert!(!Secret::generate().accepts("a", "request", &proof));
    }

    #[test]
    fn debug_output_hides_the_secret() {
        let token = token();
        assert!(!format!("{token:?}").contains(&token.secret.0));
    }
}
