//! Authentication tokens. [`Credentials`] reads them from request metadata, [`Tokens`] issues and
//! verifies them, and [`AuthSettings`] holds the `--auth-token` configuration. Authorization is
//! done by `state::Auth`.
//!
//! Types that hold a token, password or key redact it in their `Debug` output.

mod credentials;
#[cfg(test)]
mod fuzz;
mod jwt;
mod log;
mod login;
pub(crate) mod saved;
mod settings;
mod simple;

pub(crate) use self::{credentials::Credentials, login::salt, simple::issue as simple_token};
pub use self::{
    jwt::Jwt,
    settings::{AuthSettings, TokenKind},
};

use std::{sync::Arc, time::Instant};

use state::{ApiError, Auth, AuthEvent, Identity};

use self::{log::AccessLog, login::Hasher, simple::SimpleTokens};

/// The server's authentication state: the auth store, the token provider and the password hasher.
#[derive(Debug)]
pub(crate) struct Accounts {
    pub(crate) auth: Arc<Auth>,
    pub(crate) tokens: Tokens,
    pub(crate) hasher: Hasher,
    pub(crate) log: AccessLog,
}

impl Accounts {
    pub(crate) fn new(settings: &AuthSettings, auth: &Arc<Auth>, cores: usize) -> Self {
        let (auth, tokens) = (Arc::clone(auth), Tokens::new(settings));
        Self { auth, tokens, hasher: Hasher::new(cores), log: AccessLog::default() }
    }
}

/// This member's token provider.
#[derive(Debug)]
pub(crate) enum Tokens {
    /// Password login is disabled. Client certificates can still identify users.
    None,
    Simple(SimpleTokens),
    Jwt(Arc<Jwt>),
}

impl Tokens {
    fn new(settings: &AuthSettings) -> Self {
        match &settings.tokens {
            TokenKind::None => Self::None,
            TokenKind::Simple => Self::Simple(SimpleTokens::new(settings.token_ttl)),
            TokenKind::Jwt(jwt) => Self::Jwt(Arc::clone(jwt)),
        }
    }

    /// Generates the random prefix of a simple token, for an Authenticate entry.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub(crate) fn prefix(&self) -> Result<String, ApiError> {
        match self {
            Self::Simple(_) => simple::prefix(),
            Self::None | Self::Jwt(_) => Ok(String::new()),
        }
    }

    /// Updates the tokens after an auth entry is applied, before the client gets its response.
    pub(crate) fn follow(&self, event: &AuthEvent, now: Instant) {
        let Self::Simple(tokens) = self else { return };
        match event {
            AuthEvent::Enabled => {}
            AuthEvent::Disabled => tokens.clear(),
            AuthEvent::UserChanged(user) => tokens.end_of(user),
            AuthEvent::Authenticated { user, prefix, index, .. } => {
                tokens.add(user, prefix, *index, now);
            }
        }
    }

    /// Invalidates all simple tokens. Called after installing a leader's snapshot that hides
    /// changes to users or roles.
    pub(crate) fn clear(&self) {
        if let Self::Simple(tokens) = self {
            tokens.clear();
        }
    }

    /// The log index that a member must have applied before it can verify `token`.
    ///
    /// # Errors
    /// `InvalidAuthToken`.
    pub(crate) fn known_from(&self, token: &str) -> Result<u64, ApiError> {
        match self {
            Self::Simple(_) => simple::index_of(token).ok_or(ApiError::InvalidAuthToken),
            Self::None => Err(ApiError::InvalidAuthToken),
            Self::Jwt(_) => Ok(0),
        }
    }

    /// Verifies `token` and returns its user. `revision` is the auth revision, read before this
    /// call.
    ///
    /// # Errors
    /// `InvalidAuthToken`.
    pub(crate) fn holder(
        &self,
        token: &str,
        revision: u64,
        clock: &dyn base::Clock,
    ) -> Result<Identity, ApiError> {
        let found = match self {
            Self::None => None,
            Self::Simple(tokens) => tokens
                .holder(token, clock.now())
                .map(|user| Identity { user: user.into(), revision }),
            Self::Jwt(jwt) => jwt.verify(token, clock.wall()),
        };
        found.ok_or(ApiError::InvalidAuthToken)
    }
}

/// Cryptographically secure random bytes, for salts and tokens.
fn random_bytes<const N: usize>() -> Result<[u8; N], ApiError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)
        .map_err(|_unspecified| ApiError::Other("failed to generate random bytes".to_owned()))?;
    Ok(bytes)
}
