//! The membership as a plain value, read from the v2 store or from the backend. See
//! docs/internals/etcd-behaviour.md, "Files" and "The store's buckets".

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow},
};

use backend::{Backend, Bucket, WriteBatch};
use base::{MemberId, versions::Release};
use serde::{Deserialize, Serialize};

use super::member::{Attributes, Member, RaftAttributes};
use crate::{error::StateError, v2};

pub(super) const MEMBERS: &str = "/0/members";
pub(super) const REMOVED_MEMBERS: &str = "/0/removed_members";
pub(super) const VERSION: &str = "/0/version";
pub(super) const CLUSTER_VERSION_ROW: &[u8] = b"clusterVersion";
pub(super) const DOWNGRADE_ROW: &[u8] = b"downgrade";

/// Members, removed ids and versions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Roster {
    pub(crate) members: BTreeMap<MemberId, Member>,
    pub(crate) removed: BTreeSet<MemberId>,
    /// The cluster version.
    pub(crate) version: Option<String>,
    /// The target version of a downgrade in progress.
    pub(crate) downgrade: Option<String>,
}

/// The `downgrade` row of the `cluster` bucket.
#[derive(Serialize, Deserialize)]
#[serde(default)]
#[derive(Default)]
pub(super) struct Downgrade {
    #[serde(rename = "target-version")]
    pub(super) target_version: String,
    pub(super) enabled: bool,
}

impl Roster {
    /// Reads the membership from the v2 store, which does not record downgrades.
    pub(crate) fn from_v2(store: &v2::Store) -> Result<Self, StateError> {
        let mut roster = Self::default();
        for name in store.list(MEMBERS) {
            let member = member_from_v2(store, name)?;
            roster.members.insert(member.id, member);
        }
        for name in store.list(REMOVED_MEMBERS) {
            roster.removed.insert(parse_id(name)?);
        }
        roster.version = store.value(VERSION).map(str::to_owned);
        Ok(roster)
    }

    /// Reads the membership from the backend's buckets.
    pub(crate) fn from_backend(backend: &Backend) -> Result<Self, StateError> {
        let mut roster = Self::default();
        let mut rows = Vec::new();
        for bucket in [Bucket::Members, Bucket::MembersRemoved] {
            backend.scan(bucket, Bound::Unbounded, Bound::Unbounded, &mut |key, value| {
                rows.push((bucket, key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })?;
        }
        for (bucket, key, value) in rows {
            let id = parse_id(&String::from_utf8_lossy(&key))?;
            if bucket == Bucket::MembersRemoved {
                roster.removed.insert(id);
                continue;
            }
            let member = Member::from_json(&value)
                .map_err(|error| StateError::Damaged(format!("row of member {id}: {error}")))?;
            roster.members.insert(id, Member { id, ..member });
        }
        if let Some(version) = backend.get(Bucket::Cluster, CLUSTER_VERSION_ROW)? {
            roster.version = Some(String::from_utf8_lossy(&version).into_owned());
        }
        roster.downgrade = downgrade(backend)?;
        Ok(roster)
    }

    /// The cluster version, parsed.
    pub(crate) fn release(&self) -> Option<Release> {
        Release::parse(self.version.as_deref()?)
    }

    /// Whether the cluster version is `release` or later.
    pub(crate) fn is_at_least(&self, release: Release) -> bool {
        self.release() >= Some(release)
    }

    /// Adds the changes that make the backend's rows, read as `stored`, match this roster. Returns
    /// whether there are any. etcd 3.6 takes its members from these rows, but early releases of 3.5
    /// left them outdated, and snapshots pass them on.
    pub(crate) fn repair_rows(&self, stored: &Self, batch: &mut WriteBatch) -> bool {
        if self.members.is_empty() {
            return false;
        }
        let mut desired = self.clone();
        desired.complete_from(stored);
        for id in stored.members.keys().filter(|id| !desired.members.contains_key(id)) {
            batch.delete(Bucket::Members, id.to_string());
        }
        for member in desired.members.values().filter(|it| stored.members.get(&it.id) != Some(it)) {
            batch.put(Bucket::Members, member.id.to_string(), member.to_json());
        }
        for id in desired.removed.difference(&stored.removed) {
            batch.put(Bucket::MembersRemoved, id.to_string(), "removed");
        }
        desired.members != stored.members || !desired.removed.is_subset(&stored.removed)
    }

    /// Fills in missing names, client URLs and the cluster version from `other`.
    pub(crate) fn complete_from(&mut self, other: &Self) {
        for (id, member) in &mut self.members {
            let Some(known) = other.members.get(id) else { continue };
            if member.name.is_empty() {
                member.name.clone_from(&known.name);
            }
            if member.client_urls.is_empty() {
                member.client_urls.clone_from(&known.client_urls);
            }
        }
        if self.version.is_none() {
            self.version.clone_from(&other.version);
        }
    }
}

fn downgrade(backend: &Backend) -> Result<Option<String>, StateError> {
    let Some(row) = backend.get(Bucket::Cluster, DOWNGRADE_ROW)? else { return Ok(None) };
    let downgrade: Downgrade = serde_json::from_slice(&row)
        .map_err(|error| StateError::Damaged(format!("downgrade row: {error}")))?;
    Ok(downgrade.enabled.then_some(downgrade.target_version))
}

fn parse_id(name: &str) -> Result<MemberId, StateError> {
    name.parse().map_err(|error| StateError::Damaged(format!("member list: {error}")))
}

/// A member's directory holds `raftAttributes`, and `attributes` once it has started.
fn member_from_v2(store: &v2::Store, name: &str) -> Result<Member, StateError> {
    let id = parse_id(name)?;
    let damaged = |what: &str| StateError::Damaged(format!("v2 store, member {id}: {what}"));
    let text = store
        .value(&format!("{MEMBERS}/{name}/raftAttributes"))
        .ok_or_else(|| damaged("raftAttributes missing"))?;
    let raft: RaftAttributes =
        serde_json::from_str(text).map_err(|error| damaged(&error.to_string()))?;
    let attributes = match store.value(&format!("{MEMBERS}/{name}/attributes")) {
        Some(text) => serde_json::from_str(text).map_err(|error| damaged(&error.to_string()))?,
        None => Attributes::default(),
    };
    Ok(Member {
        id,
        peer_urls: raft.peer_urls,
        is_learner: raft.is_learner,
        name: attributes.name,
        client_urls: attributes.client_urls,
    })
}
