//! Logs changes of access control and denied writes with their requester, at a bounded rate.
//! Passwords, their hashes and the keys of denied writes are never logged.

use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use state::{ApiError, Applied, Response};
use wire::{etcdserverpb::InternalRaftRequest, raftpb::Entry};

const WINDOW: Duration = Duration::from_secs(10);
/// The lines in one window. The limits are separate, so that denials cannot hide a change.
const CHANGES_MAX: u32 = 1000;
const DENIALS_MAX: u32 = 20;
/// Longer names and keys are cut.
const TEXT_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct AccessLog {
    changes: Mutex<RateLimit>,
    denials: Mutex<RateLimit>,
}

impl AccessLog {
    /// Called for every applied entry. It is decoded again only if it may be logged.
    pub(crate) fn applied(&self, entry: &Entry, applied: &Applied, now: Instant) {
        let Some((_, op)) = applied.op else { return };
        let decode = || {
            InternalRaftRequest::decode(entry.data.clone().unwrap_or_default()).unwrap_or_default()
        };
        match &applied.response {
            Ok(Response::Auth { .. }) => self.changed(&decode(), now),
            Err(error @ ApiError::PermissionDenied) => {
                self.denied(op, || requester(&decode()), error, now);
            }
            _ => {}
        }
    }

    pub(crate) fn denied(
        &self,
        op: &str,
        requester: impl FnOnce() -> Bytes,
        error: &ApiError,
        now: Instant,
    ) {
        let Some(suppressed) = self.denials.lock().admit(DENIALS_MAX, now) else { return };
        tracing::warn!(requester = text(&requester()), op, %error, suppressed, "denied a request");
    }

    fn changed(&self, request: &InternalRaftRequest, now: Instant) {
        let Some(Change { message, user, role }) = Change::of(request) else { return };
        let Some(suppressed) = self.changes.lock().admit(CHANGES_MAX, now) else { return };
        let granted = request.auth_role_grant_permission.as_ref().and_then(|it| it.perm.as_ref());
        let revoked = request.auth_role_revoke_permission.as_ref();
        let range = granted.map(|it| (&it.key, &it.range_end));
        let range = range.or_else(|| revoked.map(|it| (&it.key, &it.range_end)));
        tracing::info!(
            requester = text(&requester(request)),
            user_name = user.map(text),
            role_name = role.map(text),
            permission = granted.map(|it| it.perm_type().as_str_name()),
            key = range.map(|it| text(it.0)),
            range_end = range.map(|it| text(it.1)),
            suppressed,
            "{message}"
        );
    }
}

fn requester(request: &InternalRaftRequest) -> Bytes {
    request.header.as_ref().map_or_default(|header| header.username.clone())
}

fn text(bytes: &Bytes) -> String {
    bytes[..bytes.len().min(TEXT_BYTES_MAX)].escape_ascii().to_string()
}

struct Change<'a> {
    message: &'static str,
    user: Option<&'a Bytes>,
    role: Option<&'a Bytes>,
}

impl<'a> Change<'a> {
    fn of(request: &'a InternalRaftRequest) -> Option<Self> {
        let (message, user, role) = if request.auth_enable.is_some() {
            ("enabled authentication", None, None)
        } else if request.auth_disable.is_some() {
            ("disabled authentication", None, None)
        } else if let Some(it) = &request.auth_user_add {
            ("added a user", Some(&it.name), None)
        } else if let Some(it) = &request.auth_user_delete {
            ("deleted a user", Some(&it.name), None)
        } else if let Some(it) = &request.auth_user_change_password {
            ("changed a password of a user", Some(&it.name), None)
        } else if let Some(it) = &request.auth_user_grant_role {
            ("granted a role to a user", Some(&it.user), Some(&it.role))
        } else if let Some(it) = &request.auth_user_revoke_role {
            ("revoked a role from a user", Some(&it.user), Some(&it.role))
        } else if let Some(it) = &request.auth_role_add {
            ("created a role", None, Some(&it.name))
        } else if let Some(it) = &request.auth_role_delete {
            ("deleted a role", None, Some(&it.name))
        } else if let Some(it) = &request.auth_role_grant_permission {
            ("granted a permission to a role", None, Some(&it.name))
        } else {
            let it = request.auth_role_revoke_permission.as_ref()?;
            ("revoked a permission from a role", None, Some(&it.role))
        };
        Some(Self { message, user, role })
    }
}

#[derive(Debug, Default)]
struct RateLimit {
    window_end: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl RateLimit {
    /// If a line may be logged, returns how many were suppressed since the previous one.
    fn admit(&mut self, limit: u32, now: Instant) -> Option<u64> {
        if self.window_end.is_none_or(|end| now >= end) {
            (self.window_end, self.logged) = (Some(now + WINDOW), 0);
        }
        if self.logged == limit {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use base::{Clock as _, SystemClock};

    use super::*;

    #[test]
    fn lines_above_the_limit_are_counted_in_the_next_window() {
        let (mut limit, now) = (RateLimit::default(), SystemClock.now());
        let admitted = [now, now, now, now, now + WINDOW].map(|at| limit.admit(2, at));
        assert_eq!(admitted, [Some(0), Some(0), None, None, Some(2)]);
    }
}
