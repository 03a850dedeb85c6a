//! Health and permission checks. A member is healthy if it serves a linearizable read before the
//! deadline.

use wire::etcdserverpb::{AuthenticateRequest, HashKvRequest, RangeRequest};

use crate::{
    auth::{REFUSES, WANTS_NONE},
    connection::{Client, Connection},
    error::ClientError,
};

/// The key that is read, as `etcdctl endpoint health` does. It need not exist.
pub const HEALTH_KEY: &str = "health";
/// etcd's errors for a caller without the `root` role. A certificate may also name a user that does
/// not exist.
const LACKS_ROOT: [&str; 3] = ["permission denied", "user not found", "user name not found"];
/// etcd's error for the permission probe when the caller is authorized.
const NOTHING_TO_HASH: &str = "is a future revision";

/// A member that answered a linearizable read.
#[derive(Debug)]
pub struct Health {
    /// Set if the read was denied because the user is unknown or lacks permission.
    pub refusal: Option<ClientError>,
}

impl Client {
    /// Reads one key linearizably. Success means that the member has a leader and a quorum. etcd
    /// checks permissions only after the quorum has responded, so a permission error also counts as
    /// healthy.
    ///
    /// # Errors
    /// Any other error means that the member is unhealthy.
    pub async fn health(&self) -> Result<Health, ClientError> {
        let request = RangeRequest {
            key: HEALTH_KEY.as_bytes().into(),
            limit: 1,
            keys_only: true,
            ..Default::default()
        };
        let answer = self.call("health", |to| {
            let request = request.clone();
            async move { to.keys().range(request).await }
        });
        match answer.await {
            Ok(_) => Ok(Health { refusal: None }),
            Err(error) => self.refusal(error).map(|refusal| Health { refusal: Some(refusal) }),
        }
    }

    /// Makes a linearizable read. Afterwards, the member has applied all earlier writes.
    ///
    /// # Errors
    /// The member is unhealthy, or the login has failed, so that no read was made.
    pub async fn catch_up(&self) -> Result<(), ClientError> {
        match self.health().await?.refusal {
            Some(error @ ClientError::WrongUser { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the reason why the client may not administer the cluster, if there is one. With
    /// authentication enabled, that needs the `root` role.
    ///
    /// The probe requests the hash of a future revision. Every etcd version checks permissions
    /// before it rejects that revision.
    ///
    /// # Errors
    /// Returns errors that are unrelated to permissions.
    pub async fn missing_rights(&self) -> Result<Option<ClientError>, ClientError> {
        let request = HashKvRequest { revision: i64::MAX };
        let answer =
            self.call("hash kv", |to| async move { to.maintenance().hash_kv(request).await });
        match answer.await {
            Ok(_) => Ok(None),
            Err(ClientError::Refused { message, .. }) if message.contains(NOTHING_TO_HASH) => {
                Ok(None)
            }
            Err(error) => self.refusal(error).map(Some),
        }
    }

    /// Detects whether authentication is enabled, by logging in with an empty name. etcd 3.4 offers
    /// no other way. The member logs each rejected login.
    ///
    /// # Errors
    /// Returns inconclusive errors, for example during an election or from a learner.
    pub async fn has_auth(&self) -> Result<bool, ClientError> {
        let login = |to: Connection| async move {
            to.users().authenticate(AuthenticateRequest::default()).await
        };
        match self.call("authenticate", login).await {
            Ok(_) => Ok(true),
            Err(ClientError::Refused { message, .. }) if message.contains(WANTS_NONE) => Ok(false),
            Err(ClientError::Refused { message, .. })
                if REFUSES.iter().any(|words| message.contains(words)) =>
            {
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns `Ok` with the reason if `error` concerns the user or its permissions, and
    /// `Err(error)` otherwise.
    fn refusal(&self, error: ClientError) -> Result<ClientError, ClientError> {
        match error {
            ClientError::NoUser | ClientError::WrongUser { .. } | ClientError::Password { .. } => {
                Ok(error)
            }
            ClientError::Refused { message, .. }
                if LACKS_ROOT.iter().any(|words| message.contains(words)) =>
            {
                Ok(ClientError::NotRoot { user: self.user().map(str::to_owned) })
            }
            error => Err(error),
        }
    }
}
