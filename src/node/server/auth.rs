//! Who calls, logins, and requests in somebody's name. What anybody may do is asked of `state::Auth`: at the apply for
//! what enters the log, at the call for what does not.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use semver::Version;
use state::{ApiError, Auth, AuthEvent, Identity, Member, Response};
use wire::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, AuthenticateResponse,
    InternalAuthenticateRequest, InternalRaftRequest, ResponseHeader,
};

use super::{Server, propose::mismatch};
use crate::auth::{self, Credentials, Tokens};

/// Logins that are begun again because users changed meanwhile.
const LOGIN_ROUNDS_MAX: usize = 8;
/// Longest wait for a member that is asked whether it knows of users.
const KNOWS_USERS_MAX: Duration = Duration::from_secs(1);
/// The same for `auth enable`, which needs every answer; shorter than the 5 s that etcdctl waits.
const ENABLE_ANSWER_MAX: Duration = Duration::from_secs(3);

impl Server {
    /// Users, roles, and what they may do.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.accounts.auth
    }

    /// Who calls: the token's holder, else whom the certificate names. None while auth is off, and for a call
    /// with neither.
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
            return self.holder(token).await.map(Some);
        }
        let named = credentials.certified().filter(|_| self.settings.auth.certificates_name_users);
        let revision = self.accounts.auth.revision();
        Ok(named.map(|name| Identity { user: name.to_owned(), revision }))
    }

    /// A member that lags behind waits for the login's entry, which is at the token's index or the next one. A token from before a
    /// recovery or restore may name an index that never comes: a read-index barrier shows that before the client's deadline.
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

    /// Whose call it is, for calls that need somebody.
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

    /// Whose call it is, for calls that need an administrator.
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

    /// Proposes of the member's own accord what users need permission for.
    ///
    /// # Errors
    /// As [`Server::propose`]; `AuthOldRevision` if users changed meanwhile: ask again.
    pub async fn propose_as_member(
        &self,
        request: InternalRaftRequest,
    ) -> Result<Response, ApiError> {
        let auth = self.auth();
        let own = auth.is_enabled().then(|| Identity::of_member(auth.revision()));
        self.propose_as(own.as_ref(), request).await
    }

    /// Whether the other members know of users: one of an earlier build would end at such an entry. If the entry `enables` auth, all
    /// must answer: one that caught up by a snapshot later would serve everybody.
    ///
    /// # Errors
    /// `NotCapable`, `Unhealthy`.
    pub(crate) async fn all_know_users(&self, enables: bool) -> Result<(), ApiError> {
        let limit = if enables { ENABLE_ANSWER_MAX } else { KNOWS_USERS_MAX };
        let ask = |member: Member| async move {
            for url in &member.peer_urls {
                match self.fetcher.serves_leases(url, limit).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => {
                        tracing::warn!(
                            member = member.name,
                            "a member's build is too old to know of users"
                        );
                        return Err(ApiError::NotCapable);
                    }
                    Err(_) => {}
                }
            }
            if !enables {
                return Ok(());
            }
            tracing::warn!(member = %member.id, name = member.name, "auth is not enabled while a member does not answer: start it or remove it");
            Err(ApiError::Unhealthy)
        };
        let others =
            self.membership.members().into_iter().filter(|member| member.id != self.member);
        join_all(others.map(ask)).await.into_iter().collect()
    }

    /// Checks a password and gives a token for it.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed`, that the user has no password, `TooManyRequests`; as [`Server::propose`].
    pub(crate) async fn authenticate(
        &self,
        login: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, ApiError> {
        self.linearizable_read().await?;
        let AuthenticateRequest { name, password } = login;
        for _ in 0..LOGIN_ROUNDS_MAX {
            let (stored, revision) = self.accounts.auth.password_of(&name)?;
            let given = password.clone();
            if !self.accounts.hasher.run(move || stored.is(&given)).await? {
                tracing::info!(user = name, "a login was refused: the password is wrong");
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
            name: name.to_owned(),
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
        self.accounts.hasher.run(move || state::hash_password(&password, cost, salt)).await?
    }

    /// A member of version 3.4 does not know the entry's field for the hash: it would store an empty password, and let
    /// everybody in. In a cluster with such members the entry holds the password, as 3.4 itself does it.
    fn members_take_hashes(&self) -> bool {
        let version = self.membership.cluster_version().and_then(|text| Version::parse(&text).ok());
        version.is_some_and(|version| version >= Version::new(3, 5, 0))
    }
}
