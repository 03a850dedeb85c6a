//! JWT tokens (`--auth-token jwt,…`). Any member with the private key signs them, and all members
//! verify them. The claims are etcd's: `username`, `revision` (the auth revision at login) and
//! `exp`.

mod keys;

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use state::{ApiError, Identity};

use self::keys::Keys;
pub(crate) use self::keys::Method;

/// Longer tokens are rejected without being parsed.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// Signs and verifies tokens.
pub struct Jwt {
    keys: Keys,
    ttl: Duration,
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = self.keys.method().name();
        f.debug_struct("Jwt")
            .field("method", &method)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

#[derive(Serialize)]
struct HeaderOut {
    alg: &'static str,
    typ: &'static str,
}

#[derive(Deserialize)]
struct HeaderIn {
    alg: String,
}

#[derive(Serialize)]
struct ClaimsOut<'a> {
    exp: u64,
    revision: u64,
    username: &'a str,
}

/// JWT allows fractional numbers.
#[derive(Deserialize)]
struct ClaimsIn {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
    iat: Option<f64>,
}

impl Jwt {
    /// Creates a provider from the contents of the key files.
    ///
    /// # Errors
    /// The keys are missing, malformed or mismatched.
    pub(super) fn new(
        method: Method,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
        ttl: Duration,
    ) -> Result<Self, String> {
        Ok(Self { keys: Keys::read(method, public, private)?, ttl })
    }

    /// Issues a token for an authenticated user.
    ///
    /// # Errors
    /// etcd's error if only a public key is configured.
    pub(crate) fn sign(
        &self,
        user: &str,
        revision: u64,
        now: SystemTime,
    ) -> Result<String, ApiError> {
        let ends = now.checked_add(self.ttl).unwrap_or(now);
        let exp = ends.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let header = HeaderOut { alg: self.keys.method().name(), typ: "JWT" };
        let claims = ClaimsOut { exp, revision, username: user };
        let text = format!("{}.{}", part(&header), part(&claims));
        let signature = self.keys.sign(text.as_bytes())?;
        Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the token's user, or `None` if the signature is invalid or the token is not valid at
    /// `now`.
    pub(crate) fn verify(&self, token: &str, now: SystemTime) -> Option<Identity> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (text, signature) = token.rsplit_once('.')?;
        let (header, claims) = text.split_once('.')?;
        let header: HeaderIn = serde_json::from_slice(&decode(header)?).ok()?;
        // The token must not select the verification algorithm.
        if header.alg != self.keys.method().name() {
            return None;
        }
        if !self.keys.verify(text.as_bytes(), &decode(signature)?) {
            return None;
        }
        let claims: ClaimsIn = serde_json::from_slice(&decode(claims)?).ok()?;
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let valid = claims.exp.is_none_or(|ends| now < ends)
            && claims.nbf.is_none_or(|begins| begins <= now)
            && claims.iat.is_none_or(|issued| issued <= now);
        let revision = whole(claims.revision)?;
        valid.then_some(Identity { user: claims.username.into(), revision })
    }
}

fn part(content: &impl Serialize) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(content).expect("plain structs become JSON"))
}

fn decode(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part).ok()
}

/// Converts a JSON number to an integer. JSON numbers are exact up to 2^53.
fn whole(number: f64) -> Option<u64> {
    let exact = (0.0..=9_007_199_254_740_992.0).contains(&number);
    exact.then(|| format!("{:.0}", number.trunc()).parse().ok())?
}

#[cfg(test)]
mod tests;
