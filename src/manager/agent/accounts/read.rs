//! Reads etcd's users and roles, and tests the passwords in the spec's files.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, ClientError, ClientOptions};
use futures::future::try_join_all;
use plan::{KeyRange, Observation, accounts::AccountState};
use sha2::{Digest, Sha256};
use spec::{
    ClusterSpec, Launch,
    accounts::{Access, ROOT},
};
use tokio::time::{Duration, Instant, timeout};
use wire::authpb::permission::Type;

use crate::cluster::{AgentContext, CachedAccounts};

/// Calls in flight at once.
const CALLS_MAX: usize = 32;
/// How long `status` reuses a reading of a cluster that does not report its auth revision.
const REUSE_MAX: Duration = Duration::from_secs(30);
const READ_MAX: Duration = Duration::from_secs(60);
/// `status` must answer promptly. The next one continues with the passwords that are left.
const STATUS_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A change, or its preview.
    Change,
    /// A report, which reads only the password files of the applied spec.
    Status,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AccountError {
    #[error("no healthy member reports its state")]
    NoMember,
    #[error("{0}")]
    NoRights(String),
    #[error(transparent)]
    Connect(#[from] host::ConnectError),
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error("etcd did not answer within {0:?}")]
    Timeout(Duration),
    #[error("{0}")]
    PasswordFile(String),
    #[error(
        "etcd rejects the new password of {0}, as it does for a user that was created with --no-password. Delete that user with etcdctl, and try again"
    )]
    NoPassword(String),
}

/// A client for the healthy voters.
pub(crate) fn connect(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
) -> Result<Client, AccountError> {
    connect_to(cluster, spec, observation, &host::voter_launches(observation, ""))
}

fn connect_to(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
    voters: &[Launch],
) -> Result<Client, AccountError> {
    let options = ClientOptions::default();
    if voters.is_empty() {
        let missing = observation.missing_rights.as_ref().and_then(|it| it.known().cloned());
        return Err(missing.map_or(AccountError::NoMember, AccountError::NoRights));
    }
    if observation.is_confined(spec) {
        return Ok(host::local_client(&cluster.host, options)?);
    }
    Ok(host::client_of(&cluster.host, voters, options)?)
}

pub(crate) async fn read(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
    purpose: Purpose,
) -> Result<AccountState, AccountError> {
    let limit = if purpose == Purpose::Status { STATUS_MAX } else { READ_MAX };
    let reading = timeout(limit, read_if_changed(cluster, spec, observation, purpose)).await;
    reading.map_err(|_elapsed| AccountError::Timeout(limit))?
}

/// Each call is an entry in etcd's log, and each login costs a bcrypt hash. A reading is therefore reused
/// while the auth revision and the password files stay the same.
async fn read_if_changed(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
    purpose: Purpose,
) -> Result<AccountState, AccountError> {
    let mut voters = host::voter_launches(observation, "");
    // New connections to another host can use up the time limit of `status` if packets are lost.
    let is_local =
        |it: &Launch| it.environment.get("ETCD_NAME").is_some_and(|it| cluster.host.keeps(it));
    voters.sort_by_key(|it| purpose == Purpose::Status && !is_local(it));
    let client = connect_to(cluster, spec, observation, &voters)?;
    let release = match voters.first() {
        Some(voter) => host::cluster_release(&cluster.host, voter).await,
        None => None,
    };
    let (auth, read_at) = (client.auth_state(release).await?, Instant::now());
    let control = cluster.control.state();
    let has_revision = auth.is_some_and(|it| it.revision.is_some());
    let generation = control.lineage().map(|it| it.token.clone());
    let version = (generation, auth, (!has_revision).then_some(control.event_number));
    let cached = cluster.accounts.lock().clone().filter(|it| {
        it.version == version
            && (has_revision || purpose == Purpose::Status && it.read_at.elapsed() < REUSE_MAX)
    });
    let mut reading = if let Some(cached) = cached {
        cached
    } else {
        let enabled = match auth {
            Some(auth) => auth.enabled,
            None => client.is_auth_enabled().await?,
        };
        CachedAccounts {
            state: list(&client, enabled).await?,
            read_at,
            version,
            logins: BTreeMap::new(),
        }
    };
    *cluster.accounts.lock() = Some(reading.clone());
    let applied = cluster.spec().ok().flatten();
    let source = if purpose == Purpose::Status { applied.as_deref() } else { Some(spec) };
    let mut state = reading.state.clone();
    for (user, file) in source.iter().flat_map(|spec| spec.password_files()) {
        // The planner reports an unreadable file.
        let Ok(password) = host::read_password(file, cluster.host.desired.rules()) else {
            continue;
        };
        if !state.enabled || !state.users.contains_key(user) {
            continue;
        }
        let hash: [u8; 32] = Sha256::digest(&password).into();
        if reading.logins.get(user).is_none_or(|(tested, _)| *tested != hash) {
            reading
                .logins
                .insert(user.to_owned(), (hash, client.accepts_login(user, &password).await?));
            *cluster.accounts.lock() = Some(reading.clone());
        }
        state.rejected.extend((!reading.logins[user].1).then(|| user.to_owned()));
    }
    Ok(state)
}

async fn list(client: &Client, enabled: bool) -> Result<AccountState, ClientError> {
    let mut state = AccountState { enabled, ..AccountState::default() };
    for users in client.user_names().await?.chunks(CALLS_MAX) {
        let roles = try_join_all(users.iter().map(|user| client.roles_of(user))).await?;
        state.users.extend(users.iter().cloned().zip(roles.into_iter().map(BTreeSet::from_iter)));
    }
    for roles in client.role_names().await?.chunks(CALLS_MAX) {
        let granted = try_join_all(roles.iter().map(|role| client.permissions_of(role))).await?;
        for (role, permissions) in roles.iter().zip(granted) {
            let granted = state.roles.entry(role.clone()).or_default();
            for permission in permissions.iter().filter(|_| role != ROOT) {
                let access = match permission.perm_type() {
                    Type::Read => Access::Read,
                    Type::Write => Access::Write,
                    Type::Readwrite => Access::ReadWrite,
                };
                access.add_to(
                    granted,
                    KeyRange { key: permission.key.to_vec(), end: permission.range_end.to_vec() },
                );
            }
        }
    }
    Ok(state)
}
