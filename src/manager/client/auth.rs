//! Token authentication. The client logs in only after a member asks for a token, and again when a
//! member rejects the current one. The password is not sent before that.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{
    Status,
    metadata::{Ascii, MetadataValue},
    service::Interceptor,
};
use wire::etcdserverpb::AuthenticateRequest;

use crate::{connection::Connection, error::ClientError};

/// The gRPC metadata key that carries the token.
const METADATA: &str = "token";
const CALL: &str = "authenticate";
/// etcd's errors for a token that is missing, unknown, or older than the last change of users.
const WANTS_TOKEN: [&str; 3] = ["user name is empty", "invalid auth token", OLD_REVISION];
const OLD_REVISION: &str = "revision of auth store is old";
/// etcd's errors for a user that may not make a call.
const DENIES_USER: [&str; 2] = ["permission denied", "user name not found"];
/// etcd's error for a login while authentication is disabled.
pub(crate) const WANTS_NONE: &str = "authentication is not enabled";
/// etcd's errors for a wrong user name or password.
pub(crate) const REFUSES: [&str; 2] = ["authentication failed", "user name not found"];

/// Reads the current password, or returns an error message.
type Password = Box<dyn Fn() -> Result<String, String> + Send + Sync>;

/// etcd's error for calls that a learner does not serve.
const LEARNER: &str = "not supported for learner";
/// How long to wait before resending a rejected password. Each attempt costs the member a bcrypt
/// hash.
const REFUSAL_HOLDS: Duration = Duration::from_secs(1);

/// A user and its latest token, shared by all clients of a cluster. The `Debug` output omits the
/// password and the token.
pub struct Credential {
    user: String,
    password: Password,
    token: Mutex<Option<Token>>,
    refused: Mutex<Option<Refused>>,
    /// Serializes logins, so that concurrent calls share one new token.
    login: tokio::sync::Mutex<()>,
}

/// The last rejected login.
struct Refused {
    password: String,
    message: String,
    at: Instant,
}

/// A token, encoded as gRPC metadata.
pub(crate) type Token = MetadataValue<Ascii>;

impl std::fmt::Debug for Credential {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Credential").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credential {
    /// Creates a credential. `password` is called for each login, so a changed password takes
    /// effect without a restart.
    #[must_use]
    pub fn new(
        user: String,
        password: impl Fn() -> Result<String, String> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            user,
            password: Box::new(password),
            token: Mutex::default(),
            refused: Mutex::default(),
            login: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    /// Tries to read the password, and returns the error message if that fails.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let reason = (self.password)().err()?;
        Some(ClientError::Password { user: self.user.clone(), reason }.to_string())
    }

    /// Whether the last completed login returned a token, which means that authentication was
    /// enabled.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.token.lock().is_some()
    }

    pub(crate) fn token(&self) -> Option<Token> {
        self.token.lock().clone()
    }

    /// Returns a token other than `refused`, logging in if necessary. Returns `None` if
    /// authentication is disabled.
    pub(crate) async fn renew(
        &self,
        connection: &Connection,
        refused: Option<&Token>,
    ) -> Result<Option<Token>, ClientError> {
        // Bound the wait, so that a login at an unresponsive member cannot block other calls.
        let _guard = tokio::time::timeout(connection.limit(), self.login.lock()).await;
        let newest = self.token();
        if newest.is_some() && newest.as_ref() != refused {
            return Ok(newest);
        }
        let password = (self.password)()
            .map_err(|reason| ClientError::Password { user: self.user.clone(), reason })?;
        if let Some(message) = self.refusal_of(&password) {
            return Err(self.wrong_user(connection.url().to_owned(), message));
        }
        let request = AuthenticateRequest { name: self.user.clone(), password: password.clone() };
        let mut users = connection.clone().users();
        let answer = connection.call(CALL, async move { users.authenticate(request).await }).await;
        let token = match answer {
            Ok(answer) => Some(answer.token),
            Err(ClientError::Refused { message, .. }) if message.contains(WANTS_NONE) => None,
            Err(ClientError::Refused { endpoint, message, .. })
                if REFUSES.iter().any(|words| message.contains(words)) =>
            {
                let refused = Refused { password, message: message.clone(), at: Instant::now() };
                *self.refused.lock() = Some(refused);
                return Err(self.wrong_user(endpoint, message));
            }
            Err(error) => return Err(error),
        };
        let malformed = |_| ClientError::Malformed {
            call: CALL,
            endpoint: connection.url().to_owned(),
            field: "token",
        };
        let token = token.map(|token| token.parse::<Token>().map_err(malformed)).transpose()?;
        self.token.lock().clone_from(&token);
        Ok(token)
    }

    /// Returns the member's error if this password was rejected within [`REFUSAL_HOLDS`].
    fn refusal_of(&self, password: &str) -> Option<String> {
        let refused = self.refused.lock();
        let recent = refused.as_ref().filter(|refused| refused.at.elapsed() < REFUSAL_HOLDS)?;
        (recent.password == password).then(|| recent.message.clone())
    }

    fn wrong_user(&self, endpoint: String, message: String) -> ClientError {
        ClientError::WrongUser { endpoint, user: self.user.clone(), message }
    }
}

/// Whether the member rejected the call for lack of a valid token. Such a call had no effect.
pub(crate) fn wants_token(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. }
        if WANTS_TOKEN.iter().any(|words| message.contains(words)))
}

/// Whether users or roles changed after the member identified the caller. Such a call had no effect.
pub(crate) fn is_overtaken(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. } if message.contains(OLD_REVISION))
}

/// Whether the member rejected a call other than a login because its user is unknown or lacks a permission.
pub(crate) fn denies_user(call: &str, error: &ClientError) -> bool {
    call != CALL
        && matches!(error, ClientError::Refused { message, .. }
            if DENIES_USER.iter().any(|words| message.contains(words)))
}

/// Whether the member rejected the call because it is a learner.
pub(crate) fn is_of_learner(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. } if message.contains(LEARNER))
}

/// An interceptor that adds the token to each request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bearer(pub(crate) Option<Token>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert(METADATA, token.clone());
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_password_nor_token_is_printed() {
        let credential = Credential::new("root".to_owned(), || Ok("secret".to_owned()));
        *credential.token.lock() = Some("abc.7".parse().unwrap());
        let printed = format!("{credential:?}");
        assert!(printed.contains("root"), "{printed}");
        assert!(!printed.contains("secret") && !printed.contains("abc"), "{printed}");
    }

    #[tokio::test]
    async fn a_token_from_another_call_that_is_also_refused_is_replaced() {
        let credential = Credential::new("root".to_owned(), || Ok("secret".to_owned()));
        let client = crate::Client::new(&["http://127.0.0.1:1"], crate::ClientOptions::default());
        let client = client.unwrap().with_credential(Some(credential.clone()));
        // Another call logs in during each attempt, so nothing is sent over the network.
        let answer_after = async |refusals: u32| {
            let mut calls = 0;
            let request = |_| {
                calls += 1;
                *credential.token.lock() = Some(format!("t{refusals}.{calls}").parse().unwrap());
                let refusal = Status::unauthenticated("etcdserver: invalid auth token");
                let answer = (calls > refusals).then(|| tonic::Response::new(()));
                std::future::ready(answer.ok_or(refusal))
            };
            client.call("put", request).await.is_ok()
        };
        assert!(answer_after(2).await);
        assert!(!answer_after(3).await, "renewals are bounded");
    }

    #[test]
    fn only_token_errors_trigger_a_login() {
        let refused = |message: &str| ClientError::Refused {
            call: "put",
            endpoint: "http://h:1".to_owned(),
            code: tonic::Code::InvalidArgument,
            message: message.to_owned(),
        };
        assert!(wants_token(&refused("etcdserver: user name is empty")));
        assert!(wants_token(&refused("etcdserver: invalid auth token")));
        assert!(wants_token(&refused("etcdserver: revision of auth store is old")));
        assert!(!wants_token(&refused("etcdserver: permission denied")));
    }
}
