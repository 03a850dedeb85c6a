//! Identifies callers, handles logins and hashes passwords. `state::Auth` checks permissions: at
//! apply time for requests that go through the log, and at request time for the rest.

use std::sync::Arc;

use port::admission::Origin;
use semver::Version;
use state::{ApiError, Auth, AuthEvent, Identity, Member, Response};
use wire::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, AuthenticateResponse,
    InternalAuthenticateRequest, InternalRaftRequest, ResponseHeader,
};

use super::{Server, propose::mismatch};
use crate::auth::{self, Credentials, Tokens};

/// Maximum attempts of a login that races with changes to users.
const LOGIN_ROUNDS_MAX: usize = 8;

impl Server {
    /// Users, roles and permissions.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.accounts.auth
    }

    /// Identifies the caller by token, or else by client certificate. Returns `None` if auth is
    /// disabled or the request has neither.
    ///
    /// # Errors
    /// `InvalidAuthToken`.
    pub(crate) async fn identify(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Identity>, ApiError> {
        if !self.accounts.auth.is_enabled() {
            return Ok(None);
        }
        if let Some(token) = credentials.token() {
            let token = token.ok_or(ApiError::InvalidAuthToken)?;
            return self.holder(token).await.inspect(|it| credentials.count_as(&it.user)).map(Some);
        }
        let named = credentials.certified().filter(|_| self.settings.auth.certificates_name_users);
        let revision = self.accounts.auth.revision();
        Ok(named.map(|name| Identity { user: name.to_owned().into(), revision }))
    }

    /// Resolves a token to its user. A lagging member first waits for the Authenticate entry, which
    /// is at the token's index or the next one. A token from before a recovery or restore may name
    /// an index that is never reached; a read-index barrier detects that before the client's
    /// deadline.
    async fn holder(&self, token: &str) -> Result<Identity, ApiError> {
        let look_up = || {
            // Read first, so that a user who changes in between is identified with an old revision.
            let revision = self.accounts.auth.revision();
            self.accounts.tokens.holder(token, revision, self.clock.as_ref())
        };
        let index = self.accounts.tokens.known_from(token)?;
        let mut applied = self.applied.subscribe();
        let has_login = *applied.borrow() > index;
        let found = look_up();
        if has_login || found.is_ok() {
            return found;
        }
        tokio::select! {
            known = applied.wait_for(|applied| *applied > index) => drop(known.or(Err(ApiError::Stopped))?),
            Ok(()) = Box::pin(self.linearizable_read()) => {}
            () = tokio::time::sleep(self.settings.request_timeout()) => return Err(ApiError::InvalidAuthToken),
        }
        look_up()
    }

    /// Identifies the caller of a request that requires a user.
    ///
    /// # Errors
    /// `InvalidAuthToken`, `UserEmpty`.
    pub(crate) async fn identify_somebody(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Identity>, ApiError> {
        let who = self.identify(credentials).await?;
        self.accounts.auth.is_somebody(who.as_ref())?;
        Ok(who)
    }

    /// Logs a change that was rejected before it was proposed.
    pub(crate) fn log_denial(&self, op: &str, who: Option<&Identity>, error: &ApiError) {
        let requester = || who.map_or_default(|who| who.user.clone());
        self.accounts.log.denied(op, requester, error, self.clock.now());
    }

    /// Checks that the caller may set a password, and logs a denial.
    ///
    /// # Errors
    /// As [`Server::identify_admin`].
    pub(crate) async fn may_set_password(
        &self,
        op: &str,
        credentials: &Credentials,
    ) -> Result<(), ApiError> {
        let who = self.identify(credentials).await?;
        let verdict = self.accounts.auth.is_admin(who.as_ref());
        verdict.inspect_err(|error| self.log_denial(op, who.as_ref(), error))
    }

    /// By default anyone may, because Patroni lists the members before it logs in.
    ///
    /// # Errors
    /// As [`Server::identify_somebody`].
    pub(crate) async fn may_list_members(&self, credentials: &Credentials) -> Result<(), ApiError> {
        if self.settings.member_list_requires_auth {
            self.identify_somebody(credentials).await?;
        }
        Ok(())
    }

    /// Identifies the caller of a request that requires the root role.
    ///
    /// # Errors
    /// `InvalidAuthToken`, and as `Auth::is_admin`.
    pub(crate) async fn identify_admin(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Identity>, ApiError> {
        let who = self.identify(credentials).await?;
        self.accounts.auth.is_admin(who.as_ref())?;
        Ok(who)
    }

    /// Verifies a password and issues a token.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed`, `TooManyRequests`, or the user has no password; as
    /// [`Server::propose`].
    pub(crate) async fn authenticate(
        &self,
        origin: Origin,
        login: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, ApiError> {
        self.linearizable_read().await?;
        let AuthenticateRequest { name, password } = login;
        for _ in 0..LOGIN_ROUNDS_MAX {
            let (stored, revision) = self.accounts.auth.password_of(&name)?;
            let given = password.clone();
            if !self.accounts.hasher.run(origin, move || stored.is(&given)).await? {
                tracing::info!(user = name, "authentication failed: invalid password");
                return Err(ApiError::AuthFailed);
            }
            let (header, event) = self.propose_login(&name).await?;
            if revision == self.accounts.auth.revision() {
                return self.answer_login(header, event);
            }
        }
        Err(ApiError::AuthOldRevision)
    }

    async fn propose_login(
        &self,
        name: &str,
    ) -> Result<(ResponseHeader, Option<AuthEvent>), ApiError> {
        let authenticate = InternalAuthenticateRequest {
            name: name.to_owned().into(),
            simple_token: self.accounts.tokens.prefix()?,
            ..Default::default()
        };
        let request =
            InternalRaftRequest { authenticate: Some(authenticate), ..Default::default() };
        match self.propose(request).await? {
            Response::Auth { header, event } => Ok((header, event)),
            _ => Err(mismatch()),
        }
    }

    fn answer_login(
        &self,
        header: ResponseHeader,
        event: Option<AuthEvent>,
    ) -> Result<AuthenticateResponse, ApiError> {
        let Some(AuthEvent::Authenticated { user, prefix, index, revision }) = event else {
            return Err(mismatch());
        };
        let token = match &self.accounts.tokens {
            Tokens::None => return Err(ApiError::AuthFailed),
            Tokens::Simple(_) => auth::simple_token(&prefix, index, &self.peer_versions()),
            Tokens::Jwt(jwt) => jwt.sign(&user, revision, self.clock.wall())?,
        };
        let mut header = Some(header);
        self.fill(&mut header);
        Ok(AuthenticateResponse { header, token })
    }

    /// The versions of the other members. One that has not been connected yet counts as the cluster version if that is 3.4.
    fn peer_versions(&self) -> Vec<Version> {
        let cluster = self.membership.cluster_version().and_then(|text| Version::parse(&text).ok());
        let fallback = cluster.filter(|version| (version.major, version.minor) == (3, 4));
        let version_of = |member: Member| {
            let reported = self.transport().and_then(|peers| peers.version_of(member.id));
            reported.or_else(|| fallback.clone())
        };
        let others = self.membership.members().into_iter().filter(|it| it.id != self.member);
        others.filter_map(version_of).collect()
    }

    /// Replaces a new user's password by its hash.
    ///
    /// # Errors
    /// Go's text for a password that is too long, `TooManyRequests`.
    pub(crate) async fn hide_password(&self, add: &mut AuthUserAddRequest) -> Result<(), ApiError> {
        let no_password = add.options.as_ref().is_some_and(|options| options.no_password);
        if no_password {
            add.password.clear();
        } else if self.members_take_hashes() {
            add.hashed_password = self.hash(std::mem::take(&mut add.password)).await?;
        }
        Ok(())
    }

    /// Replaces a changed password by its hash.
    ///
    /// # Errors
    /// As [`Server::hide_password`].
    pub(crate) async fn hide_changed_password(
        &self,
        change: &mut AuthUserChangePasswordRequest,
    ) -> Result<(), ApiError> {
        if !change.password.is_empty() && self.members_take_hashes() {
            change.hashed_password = self.hash(std::mem::take(&mut change.password)).await?;
        }
        Ok(())
    }

    async fn hash(&self, password: String) -> Result<String, ApiError> {
        let (cost, salt) = (self.settings.auth.bcrypt_cost, auth::salt()?);
        self.accounts.hasher.run(None, move || state::hash_password(&password, cost, salt)).await?
    }

    /// Whether all members understand `hashed_password`. A 3.4 member ignores that field and would
    /// store an empty password, letting anyone log in. With such members the entry carries the
    /// plain password, as in 3.4 itself.
    fn members_take_hashes(&self) -> bool {
        let version = self.membership.cluster_version().and_then(|text| Version::parse(&text).ok());
        version.is_some_and(|version| version >= Version::new(3, 5, 0))
    }
}
