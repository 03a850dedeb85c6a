//! Client errors, classified by whether the call may be retried.

use std::time::Duration;

use tonic::Code;

/// A failed call.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The endpoint is not a valid URL.
    #[error("invalid endpoint {endpoint:?}: expected a URL such as http://127.0.0.1:2379")]
    Endpoint {
        endpoint: String,
        #[source]
        source: tonic::transport::Error,
    },
    /// The endpoint uses `https`, but no CA is configured.
    #[error("cannot connect to {endpoint}: it uses TLS, but no CA certificate is configured")]
    NoTls { endpoint: String },
    #[error("no endpoints were given")]
    NoEndpoints,
    /// The connection failed, so the request was not sent.
    #[error("{call} at {endpoint}: cannot connect: {reason}")]
    Unreachable {
        call: &'static str,
        endpoint: String,
        /// The root cause, for example `Connection refused (os error 111)`.
        reason: String,
    },
    /// The request timed out. A write may still take effect.
    #[error("{call} at {endpoint}: no response within {limit:?}")]
    Deadline { call: &'static str, endpoint: String, limit: Duration },
    /// The connection broke before the response arrived. A write may still take effect.
    #[error("{call} at {endpoint}: the connection was lost: {reason}")]
    Lost {
        call: &'static str,
        endpoint: String,
        /// The root cause.
        reason: String,
    },
    /// The member returned an error.
    #[error("{call} at {endpoint}: {message}")]
    Refused {
        call: &'static str,
        endpoint: String,
        code: Code,
        /// The member's error text, for example `etcdserver: no leader`.
        message: String,
    },
    /// Authentication is enabled, but neither a credential nor a certificate names a user.
    #[error(
        "authentication is enabled, but the manager has no user. Set `user` and `password-file` \
         under [auth] in the spec, or use a client certificate whose common name is an etcd user \
         (docs/access/authentication.md)"
    )]
    NoUser,
    /// The member rejected the user name or password.
    #[error(
        "{endpoint} rejected user {user:?} from [auth] in the spec: {message}. Correct the \
         password file, or the user in the cluster"
    )]
    WrongUser {
        endpoint: String,
        user: String,
        /// The member's error text.
        message: String,
    },
    /// The password cannot be read.
    #[error("cannot read the password of the manager's user {user:?}: {reason}")]
    Password { user: String, reason: String },
    /// The user lacks the `root` role.
    #[error(
        "authentication is enabled, but {} lacks the role `root`. Grant it with `etcdctl user \
         grant-role`, or configure another user (docs/access/authentication.md)",
        .user.as_ref().map_or_else(
            || "the user in the manager's certificate".to_owned(),
            |user| format!("the manager's user {user:?}"),
        )
    )]
    NotRoot {
        /// `None` if the user comes from the client certificate.
        user: Option<String>,
    },
    /// A balancer has passed the call to another member than the intended one.
    #[error("another member answered at this URL")]
    OtherMember,
    /// The response lacks a required field.
    #[error("{call} at {endpoint}: the response has no valid {field}")]
    Malformed { call: &'static str, endpoint: String, field: &'static str },
}

/// How the caller should react to an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advice {
    /// The request had no effect. It can be sent again, to any member.
    Retry,
    /// A write may have taken effect. Check the cluster's state before sending it again.
    Observe,
    /// The request or the configuration is wrong. A retry would fail in the same way.
    Correct,
}

impl ClientError {
    /// Classifies the error by whether a retry is safe.
    #[must_use]
    pub fn advice(&self) -> Advice {
        match self {
            Self::Endpoint { .. }
            | Self::NoTls { .. }
            | Self::NoEndpoints
            | Self::NoUser
            | Self::WrongUser { .. }
            | Self::Password { .. }
            | Self::NotRoot { .. }
            | Self::Malformed { .. } => Advice::Correct,
            Self::Unreachable { .. } | Self::OtherMember => Advice::Retry,
            Self::Deadline { .. } | Self::Lost { .. } => Advice::Observe,
            Self::Refused { code, message, .. } => advice_on_refusal(*code, message),
        }
    }
}

fn advice_on_refusal(code: Code, message: &str) -> Advice {
    match code {
        Code::Unavailable if message.contains("timed out") => Advice::Observe,
        Code::Unavailable | Code::ResourceExhausted => Advice::Retry,
        Code::DeadlineExceeded | Code::Cancelled | Code::Aborted | Code::Unknown => Advice::Observe,
        _ => Advice::Correct,
    }
}

/// Converts a tonic status. A status created by the transport has a source error; one sent by the
/// member does not.
pub(crate) fn from_status(
    call: &'static str,
    endpoint: &str,
    limit: Duration,
    status: &tonic::Status,
) -> ClientError {
    let endpoint = endpoint.to_owned();
    let Some(source) = std::error::Error::source(status) else {
        if status.code() == Code::Cancelled && status.message() == "Timeout expired" {
            return ClientError::Deadline { call, endpoint, limit };
        }
        let message = status.message().to_owned();
        return ClientError::Refused { call, endpoint, code: status.code(), message };
    };
    let mut connecting = false;
    let mut innermost = source;
    loop {
        // tonic has no public type for a failed dial, so match its text.
        connecting |= format!("{innermost:?}").starts_with("ConnectError")
            || innermost.to_string() == "tcp connect error";
        let Some(next) = innermost.source() else { break };
        innermost = next;
    }
    let reason = innermost.to_string();
    if connecting {
        ClientError::Unreachable { call, endpoint, reason }
    } else {
        ClientError::Lost { call, endpoint, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_no_leader_error_may_be_retried() {
        let status = tonic::Status::unavailable("etcdserver: no leader");
        let error = from_status("range", "http://h:1", Duration::from_secs(1), &status);
        assert_eq!(error.advice(), Advice::Retry);
        assert_eq!(error.to_string(), "range at http://h:1: etcdserver: no leader");
    }

    #[test]
    fn a_proposal_that_timed_out_may_have_happened() {
        let status = tonic::Status::unavailable("etcdserver: request timed out");
        let error = from_status("put", "http://h:1", Duration::from_secs(1), &status);
        assert_eq!(error.advice(), Advice::Observe);
    }

    #[test]
    fn an_invalid_request_is_not_retried() {
        let status = tonic::Status::invalid_argument("etcdserver: key is not provided");
        let error = from_status("put", "http://h:1", Duration::from_secs(1), &status);
        assert_eq!(error.advice(), Advice::Correct);
    }
}
