//! Permission checks. The applier runs them for each logged request, and the API for requests that
//! bypass the log. They match etcd 3.5.33 (docs/internals/etcd-behaviour.md, "Users and roles");
//! docs/etcd-node/compatibility.md lists the checks that 3.5.1 lacks.

use wire::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};

use super::{Auth, Identity, ROOT, Store, has_root_role};
use crate::{error::ApiError, lease::Lessor};

/// The caller; `None` if it has neither a token nor a certificate.
type Who<'a> = Option<&'a Identity>;

type Verdict = Result<(), ApiError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

impl Auth {
    /// Checks that the caller may read or watch this range.
    ///
    /// # Errors
    /// `UserEmpty` for an anonymous caller, `AuthOldRevision` or `PermissionDenied`.
    pub fn may_range(&self, who: Who<'_>, key: &[u8], range_end: &[u8]) -> Verdict {
        self.store.read().may(who, Access::Read, key, range_end)
    }

    /// Checks that the caller may write all these keys.
    ///
    /// # Errors
    /// As [`Auth::may_range`].
    pub fn may_put_all(&self, who: Who<'_>, keys: &[impl AsRef<[u8]>]) -> Verdict {
        let store = self.store.read();
        keys.iter().try_for_each(|key| store.may(who, Access::Write, key.as_ref(), b""))
    }

    /// Checks that the caller may read all these keys.
    ///
    /// # Errors
    /// As [`Auth::may_range`].
    pub fn may_range_all(&self, who: Who<'_>, keys: &[impl AsRef<[u8]>]) -> Verdict {
        let store = self.store.read();
        keys.iter().try_for_each(|key| store.may(who, Access::Read, key.as_ref(), b""))
    }

    /// Checks every comparison and every operation in both branches of a transaction, including
    /// nested ones.
    ///
    /// # Errors
    /// As [`Auth::may_range`].
    pub fn may_txn(&self, who: Who<'_>, txn: &TxnRequest, lessor: &Lessor) -> Verdict {
        Check { store: &self.store.read(), who, lessor }.txn(txn)
    }

    /// Checks that the caller has the `root` role.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound`, `PermissionDenied`.
    pub fn is_admin(&self, who: Who<'_>) -> Verdict {
        self.store.read().is_admin(who)
    }

    /// Checks that the caller is identified, which every call requires while authentication is
    /// enabled.
    ///
    /// # Errors
    /// `UserEmpty`.
    pub fn is_somebody(&self, who: Who<'_>) -> Verdict {
        if who.is_none() && self.store.read().enabled { Err(ApiError::UserEmpty) } else { Ok(()) }
    }

    /// Checks that the caller is `user` or an administrator.
    ///
    /// # Errors
    /// As [`Auth::is_admin`].
    pub fn may_see_user(&self, who: Who<'_>, user: &str) -> Verdict {
        // As in etcd, an anonymous caller counts as the user with the empty name, which cannot
        // exist.
        let oneself = who.map_or(user.is_empty(), |who| who.user == user);
        if oneself { Ok(()) } else { self.is_admin(who) }
    }

    /// Checks that the caller has `role` or is an administrator.
    ///
    /// # Errors
    /// As [`Auth::is_admin`].
    pub fn may_see_role(&self, who: Who<'_>, role: &str) -> Verdict {
        let store = self.store.read();
        let holder = who
            .and_then(|who| store.users.get(&who.user))
            .is_some_and(|user| user.roles.iter().any(|one| one == role));
        if holder { Ok(()) } else { store.is_admin(who) }
    }

    /// Checks that the auth store is unchanged since the caller was authenticated, so that the
    /// result of a read may be returned.
    ///
    /// # Errors
    /// `AuthOldRevision`.
    pub fn is_current(&self, who: Who<'_>) -> Verdict {
        let Some(who) = who.filter(|who| who.revision != 0) else { return Ok(()) };
        if who.revision == self.revision() { Ok(()) } else { Err(ApiError::AuthOldRevision) }
    }

    /// Checks a logged request before it is applied.
    ///
    /// # Errors
    /// As [`Auth::may_range`] and [`Auth::is_admin`].
    pub fn permit(&self, request: &InternalRaftRequest, lessor: &Lessor) -> Verdict {
        let store = self.store.read();
        if !store.enabled {
            return Ok(());
        }
        let header = request.header.as_ref();
        let who = header.map(|header| Identity {
            user: header.username.clone(),
            revision: header.auth_revision,
        });
        let check = Check { store: &store, who: who.as_ref(), lessor };
        if needs_admin(request) {
            check.store.is_admin(check.who)
        } else if let Some(put) = &request.put {
            check.put(put)
        } else if let Some(txn) = &request.txn {
            check.txn(txn)
        } else if let Some(delete) = &request.delete_range {
            check.delete(delete)
        } else if let Some(range) = &request.range {
            store.may(check.who, Access::Read, &range.key, &range.range_end)
        } else if let Some(revoke) = &request.lease_revoke {
            check.lease(revoke.id)
        } else {
            Ok(())
        }
    }
}

/// Whether a request changes users, roles or the state of authentication.
#[must_use]
pub fn needs_admin(request: &InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
}

/// The checks of one request, under one lock.
struct Check<'a> {
    store: &'a Store,
    who: Who<'a>,
    lessor: &'a Lessor,
}

impl Check<'_> {
    fn put(&self, put: &PutRequest) -> Verdict {
        self.store.may(self.who, Access::Write, &put.key, b"")?;
        // Attaching a key to a lease requires write access to all keys of that lease.
        self.lease(put.lease)?;
        if put.prev_kv { self.store.may(self.who, Access::Read, &put.key, b"") } else { Ok(()) }
    }

    fn delete(&self, delete: &DeleteRangeRequest) -> Verdict {
        self.store.may(self.who, Access::Write, &delete.key, &delete.range_end)?;
        if !delete.prev_kv {
            return Ok(());
        }
        self.store.may(self.who, Access::Read, &delete.key, &delete.range_end)
    }

    fn txn(&self, txn: &TxnRequest) -> Verdict {
        for compare in &txn.compare {
            self.store.may(self.who, Access::Read, &compare.key, &compare.range_end)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| self.operation(op))
    }

    fn operation(&self, op: &RequestOp) -> Verdict {
        match &op.request {
            Some(Request::RequestRange(range)) => {
                self.store.may(self.who, Access::Read, &range.key, &range.range_end)
            }
            Some(Request::RequestPut(put)) => self.put(put),
            Some(Request::RequestDeleteRange(delete)) => self.delete(delete),
            Some(Request::RequestTxn(txn)) => self.txn(txn),
            None => Ok(()),
        }
    }

    /// Checks that the caller may write every key attached to the lease.
    fn lease(&self, id: i64) -> Verdict {
        if id == 0 || self.store.is_admin(self.who).is_ok() {
            return Ok(());
        }
        let keys = self.lessor.keys(id);
        keys.iter().try_for_each(|key| self.store.may(self.who, Access::Write, key, b""))
    }
}

impl Store {
    fn may(&self, who: Who<'_>, access: Access, key: &[u8], range_end: &[u8]) -> Verdict {
        if !self.enabled {
            return Ok(());
        }
        let who = who.filter(|who| who.revision != 0).ok_or(ApiError::UserEmpty)?;
        if who.revision < self.revision {
            return Err(ApiError::AuthOldRevision);
        }
        let permitted = self.permitted.get(&who.user).ok_or(ApiError::PermissionDenied)?;
        let ranges = match access {
            Access::Read => &permitted.read,
            Access::Write => &permitted.write,
        };
        let allowed = permitted.everything || ranges.contain(key, range_end);
        if allowed { Ok(()) } else { Err(ApiError::PermissionDenied) }
    }

    fn is_admin(&self, who: Who<'_>) -> Verdict {
        if !self.enabled {
            return Ok(());
        }
        let who = who.filter(|who| !who.user.is_empty()).ok_or(ApiError::UserEmpty)?;
        let user = self.users.get(&who.user).ok_or(ApiError::UserNotFound)?;
        if has_root_role(user) { Ok(()) } else { Err(ApiError::PermissionDenied) }
    }

    /// Whether `name` is the root user or role, which cannot be removed while authentication is
    /// enabled.
    pub(super) fn protects(&self, name: &[u8]) -> bool {
        self.enabled && name == ROOT
    }
}
