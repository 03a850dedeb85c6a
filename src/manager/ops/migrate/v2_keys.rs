//! Reads the source's API v2 keys: completely from a member's files, or else from a listing, which omits hidden keys.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use base::{
    v2::{V2Keys, V2Node},
    versions::{Capability, Release},
};
use spec::{Binary, DataPaths};

use super::{error::MigrateError, source::SourceCluster, v2_digest::V2Digest};
use crate::{
    consent::Consent,
    endpoints::v2_listing::{self, parse},
    environment::Environment,
    outcome::{Failure, USAGE},
};

const USE_FILES: &str = "Run `migrate` on a host of the source, with --from-data-dir";

/// Selects how the source's API v2 keys are read.
#[derive(Debug)]
pub struct V2Options {
    /// Read API v2 keys from this data directory of a running member of the source.
    pub from_data_dir: Option<PathBuf>,
    /// That member's WAL directory, if it is not inside its data directory.
    pub from_wal_dir: Option<PathBuf>,
    /// Migrate only the keys that a listing has.
    pub skip_hidden_v2_keys: bool,
    /// Do not migrate the keys of API v2.
    pub discard_v2_keys: bool,
}

/// The v2 content that a migration would leave out, although no option says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Omission {
    Hidden,
    NeedsLogin,
    /// No client can read the keys, if there are any.
    NotServed,
}

impl Omission {
    pub(super) const fn consent(self) -> Option<Consent<'static>> {
        match self {
            Self::Hidden => Some(Consent {
                danger: "the source serves API v2, and its listing omits v2 users and hidden keys, whose names start with _. They are left out unless you run `migrate` on a host of the source, with --from-data-dir",
                options: &["--skip-hidden-v2-keys"],
            }),
            Self::NeedsLogin => Some(Consent {
                danger: "the source's API v2 needs a login. Its keys and users are left out unless you run `migrate` on a host of the source, with --from-data-dir",
                options: &["--discard-v2-keys"],
            }),
            Self::NotServed => None,
        }
    }
}

impl V2Options {
    /// `keys` is the result of [`Self::read`].
    pub(super) async fn omission(
        &self,
        keys: Option<&V2Keys>,
        version: &str,
        source: &SourceCluster,
    ) -> Option<Omission> {
        if self.from_data_dir.is_some() || self.discard_v2_keys || !may_have_keys(version) {
            return None;
        }
        if keys.is_some() {
            return (!self.skip_hidden_v2_keys).then_some(Omission::Hidden);
        }
        let needs_login = matches!(source.page("/v2/keys/").await, Ok((401 | 403, _)));
        Some(if needs_login { Omission::NeedsLogin } else { Omission::NotServed })
    }

    /// The keys to migrate, including every write that was acknowledged before the call. `None` if the source does not list them.
    pub(super) async fn read(
        &self,
        source: &mut SourceCluster,
        environment: &Environment,
    ) -> Result<Option<V2Keys>, MigrateError> {
        if self.discard_v2_keys {
            return Ok(Some(V2Keys::default()));
        }
        // This linearizable read brings the member up to date.
        source.current().await?;
        let status = source.members.read(async |member| Ok(member.status().await?)).await?;
        if !may_have_keys(&status.version) {
            return Ok(Some(V2Keys::default()));
        }
        let Some(directory) = &self.from_data_dir else { return listed(source).await };
        let unusable = |cause: String| {
            let text = format!("--from-data-dir {}: {}", directory.display(), cause.trim_end());
            MigrateError::from(Failure::new(USAGE, text))
        };
        let paths = self.paths(directory).map_err(|error| unusable(error.to_string()))?;
        let cluster = source.cluster();
        if host::cluster_in(&*environment.disk, &paths) != Some(cluster) {
            return Err(unusable(format!(
                "cannot read a WAL of cluster {cluster} in {}. Name the data directory of a member of the source, and run as a user who can read it",
                paths.log().display()
            )));
        }
        let program = Binary::InTree.resolve(&environment.manager);
        let keys = host::running_v2_keys(&program, &paths, &status).await;
        keys.map(Some).map_err(|error| {
            let cause = error.to_string();
            unusable(format!("{}. Check that the member is running and healthy", cause.trim_end()))
        })
    }

    /// Like [`Self::read`], for the cut-over. Fails if a source that `had_keys` no longer lists any.
    pub(super) async fn read_again(
        &self,
        source: &mut SourceCluster,
        had_keys: bool,
        environment: &Environment,
    ) -> Result<V2Keys, MigrateError> {
        match Box::pin(self.read(source, environment)).await? {
            None if had_keys => {
                let text = "the source no longer lists its API v2 keys. Check that every member in --from serves API v2, then run the same command";
                Err(Failure::failed(text).into())
            }
            keys => Ok(keys.unwrap_or_default()),
        }
    }

    /// The digest of keys from [`Self::read`]. `None` if they are discarded.
    pub(super) fn digest(&self, keys: &V2Keys) -> Option<V2Digest> {
        (!self.discard_v2_keys).then(|| V2Digest::of(keys, self.from_data_dir.is_some()))
    }

    /// Describes the clients' changes to the source's keys since the cut-over copied them.
    pub(super) async fn change_since(
        &self,
        copied: Option<&V2Digest>,
        source: &mut SourceCluster,
        environment: &Environment,
    ) -> Result<Option<String>, MigrateError> {
        let Some(copied) = copied.filter(|_| !self.discard_v2_keys) else { return Ok(None) };
        if copied.is_from_files != self.from_data_dir.is_some() {
            let with = if copied.is_from_files { "with" } else { "without" };
            let text =
                format!("the cut-over ran {with} --from-data-dir. Run the command {with} it");
            return Err(Failure::failed(text).into());
        }
        let keys = self.read_again(source, copied.has_keys(), environment).await?;
        Ok(copied.change(&keys, now_ns(environment)))
    }

    fn paths(&self, directory: &Path) -> io::Result<DataPaths> {
        let wal_dir = self.from_wal_dir.as_ref().map(std::path::absolute).transpose()?;
        Ok(DataPaths { data_dir: std::path::absolute(directory)?, wal_dir })
    }
}

pub(super) fn now_ns(environment: &Environment) -> i64 {
    base::unix_ms(environment.clock.wall()).saturating_mul(1_000_000).cast_signed()
}

fn may_have_keys(version: &str) -> bool {
    Release::parse(version).is_none_or(|release| release.can(Capability::V2Keys))
}

async fn listed(source: &SourceCluster) -> Result<Option<V2Keys>, MigrateError> {
    let cause = match source.page(v2_listing::PATH).await {
        Ok((401 | 403 | 404, _)) => return Ok(None),
        Ok((200, body)) => match parse(&body) {
            Some(keys) => return Ok(Some(keys)),
            None => "the response cannot be parsed".to_owned(),
        },
        Ok((status, _)) => format!("HTTP status {status}"),
        // The URL serves only gRPC.
        Err(_) if source.page("/version").await.is_err() => return Ok(None),
        Err(error) => error.to_string(),
    };
    let text = format!(
        "cannot list the source's API v2 keys: {cause}. {USE_FILES}, or pass --discard-v2-keys"
    );
    Err(Failure::failed(text).into())
}

/// Describes a client's change between two reads. Keys that were due by `now_ns` also expire in the new cluster, and do not count.
pub(super) fn change(before: &V2Keys, after: &V2Keys, now_ns: i64) -> Option<String> {
    if before.auth != after.auth {
        return Some("its API v2 users or roles have changed".to_owned());
    }
    let mut old: BTreeMap<&str, &V2Node> = before.nodes.iter().map(|it| (&*it.key, it)).collect();
    if let Some(node) = after.nodes.iter().find(|it| old.remove(&*it.key) != Some(*it)) {
        return Some(format!("API v2 key {} was written", node.key));
    }
    let is_due = |path: &Path| {
        let node = path.to_str().and_then(|key| old.get(key));
        node.and_then(|node| node.expires_ns).is_some_and(|at| at <= now_ns)
    };
    let deleted = old.keys().find(|key| !Path::new(key).ancestors().any(is_due))?;
    Some(format!("API v2 key {deleted} was deleted"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = r#"{"action":"get","node":{"dir":true,"nodes":[
        {"key":"/k","value":"","modifiedIndex":9,"createdIndex":8},
        {"key":"/d","dir":true,"expiration":"1970-01-01T00:00:01.5Z","modifiedIndex":4,"createdIndex":4,
         "nodes":[{"key":"/d/x","value":"1","modifiedIndex":5,"createdIndex":5}]}]}}"#;

    #[test]
    fn a_listing_is_flattened_with_directories_first() {
        let keys = parse(LISTING).unwrap();
        let found: Vec<_> =
            keys.nodes.iter().map(|it| (&*it.key, it.value.as_deref(), it.expires_ns)).collect();
        let expected =
            [("/d", None, Some(1_500_000_000)), ("/d/x", Some("1"), None), ("/k", Some(""), None)];
        assert_eq!((found, keys.index), (expected.to_vec(), 9));
        assert_eq!(parse("404 page not found"), None);
    }

    #[test]
    fn only_an_expiry_is_no_change() {
        let before = parse(LISTING).unwrap();
        let after = |kept: &[V2Node]| V2Keys { nodes: kept.to_vec(), ..V2Keys::default() };
        let (expired, late) = (after(&before.nodes[2..]), 2_000_000_000);
        assert_eq!(change(&before, &before, 0), None);
        assert_eq!(change(&before, &expired, late), None);
        assert!(change(&before, &expired, 0).unwrap().contains("/d was deleted"));
        assert!(
            change(&before, &after(&before.nodes[..2]), late).unwrap().contains("/k was deleted")
        );
        assert!(change(&expired, &before, late).unwrap().contains("/d was written"));
    }
}
