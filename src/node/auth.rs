//! Tokens and what calls carry of them: read from metadata ([`Credentials`]), given out after a login ([`Tokens`]), and
//! set up by `--auth-token` ([`AuthSettings`]). Who may do what is `state::Auth`'s to say.
//!
//! No token, password or key is ever shown: the types that hold one print as dots.

mod credentials;
#[cfg(test)]
mod fuzz;
mod jwt;
mod login;
mod settings;
mod simple;

pub(crate) use self::{credentials::Credentials, login::salt, simple::issue as simple_token};
pub use self::{
    jwt::Jwt,
    settings::{AuthSettings, TokenKind},
};

use std::{sync::Arc, time::Instant};

use state::{ApiError, Auth, AuthEvent, Identity};

use self::{login::Hasher, simple::SimpleTokens};

/// What the server needs for users: who they are, their tokens, and a place to hash their passwords.
#[derive(Debug)]
pub(crate) struct Accounts {
    pub(crate) auth: Arc<Auth>,
    pub(crate) tokens: Tokens,
    pub(crate) hasher: Hasher,
}

impl Accounts {
    pub(crate) fn new(settings: &AuthSettings, auth: &Arc<Auth>) -> Self {
        let (auth, tokens) = (Arc::clone(auth), Tokens::new(settings));
        Self { auth, tokens, hasher: Hasher::new() }
    }
}

/// The tokens of this member.
#[derive(Debug)]
pub(crate) enum Tokens {
    /// Nobody can log in; certificates may still say who asks.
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

    /// The random part of the next simple token, for the entry of a login.
    ///
    /// # Errors
    /// The system has no randomness.
    pub(crate) fn prefix(&self) -> Result<String, ApiError> {
        match self {
            Self::Simple(_) => simple::prefix(),
            Self::None | Self::Jwt(_) => Ok(String::new()),
        }
    }

    /// Follows what was applied, before anybody is told of it.
    pub(crate) fn follow(&self, event: &AuthEvent, now: Instant) {
        match event {
            AuthEvent::Enabled => tracing::info!("enabled authentication"),
            AuthEvent::Disabled => tracing::info!("disabled authentication"),
            AuthEvent::UserChanged(_) | AuthEvent::Authenticated { .. } => {}
        }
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

    /// Forgets all: another state was taken over from the leader, and what happened to users meanwhile is not known.
    pub(crate) fn clear(&self) {
        if let Self::Simple(tokens) = self {
            tokens.clear();
        }
    }

    /// The index up to which a member must have applied the log to know this token.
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

    /// Who has the token. `revision` is the auth revision, read before.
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
            Self::Simple(tokens) => {
                tokens.holder(token, clock.now()).map(|user| Identity { user, revision })
            }
            Self::Jwt(jwt) => jwt.verify(token, clock.wall()),
        };
        found.ok_or(ApiError::InvalidAuthToken)
    }
}

/// For salts and tokens.
fn random_bytes<const N: usize>() -> Result<[u8; N], ApiError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)
        .map_err(|_unspecified| ApiError::Other("the system gave no random bytes".to_owned()))?;
    Ok(bytes)
}
