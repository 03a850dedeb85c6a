//! The generation record, [`Lineage`], identifies a cluster generation. The control group writes it
//! before the bootstrap. It is the only source of the token and the initial cluster state (R2).

use std::collections::{BTreeMap, BTreeSet};

use base::{ClusterId, Epoch, MemberId};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use uuid::Uuid;

use crate::{cluster::ClusterSpec, nodes::INCARNATION_FIRST};

/// `initial-cluster-state`. It is `New` during the prepared bootstrap, and `Existing` permanently
/// afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InitialState {
    /// The recorded members may be started as a new cluster.
    New,
    /// The cluster is formed. No node is started as `new` again.
    Existing,
}

impl InitialState {
    /// The value of etcd's flag.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Existing => "existing",
        }
    }
}

/// The identity and members of the cluster's current generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Identifies the cluster across all its generations.
    pub uuid: Uuid,
    /// The generation's token (R9).
    pub token: String,
    /// The generation number. Each recovery raises it.
    #[serde(with = "epoch_number")]
    pub epoch: Epoch,
    /// The progress of the bootstrap (R2).
    pub initial_state: InitialState,
    /// The names and advertised peer URLs of the initial members. They determine the cluster ID, so
    /// they never change.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Nodes that joined later.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: BTreeMap<String, Joined>,
    /// The incarnations of initial members, where not 1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub incarnations: BTreeMap<String, u64>,
    /// Nodes whose initial member has been removed. They never use that member ID again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub left: BTreeSet<String>,
    /// The etcd cluster ID of an adopted cluster, whose initial members are unknown. Added in entry
    /// version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted: Option<u64>,
}

/// The record of a node that joined after the bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The member ID that the cluster assigned.
    pub member: u64,
    /// Whether it has been promoted.
    pub votes: bool,
    #[serde(default = "first_incarnation")]
    pub incarnation: u64,
    /// The members when it joined, itself included: its `initial-cluster`.
    pub initial_cluster: Vec<(String, Vec<String>)>,
}

impl Lineage {
    /// The record that prepares a cluster's first generation.
    #[must_use]
    pub fn first(spec: &ClusterSpec, uuid: Uuid) -> Self {
        Self {
            uuid,
            token: spec.token.clone(),
            epoch: Epoch::new(1),
            initial_state: InitialState::New,
            initial_cluster: spec.initial_cluster(),
            joined: BTreeMap::new(),
            incarnations: spec
                .nodes
                .iter()
                .filter(|node| node.incarnation != INCARNATION_FIRST)
                .map(|node| (node.name.clone(), node.incarnation))
                .collect(),
            left: BTreeSet::new(),
            adopted: None,
        }
    }

    /// The record for an adopted cluster. Each member is given as name, ID, peer URLs and whether
    /// it votes. `before` is the epoch of this manager's previous cluster.
    #[must_use]
    pub fn adopted(
        spec: &ClusterSpec,
        uuid: Uuid,
        before: Epoch,
        cluster: ClusterId,
        members: &[(String, MemberId, Vec<String>, bool)],
    ) -> Self {
        let initial_cluster: Vec<(String, Vec<String>)> =
            members.iter().map(|(name, _, urls, _)| (name.clone(), urls.clone())).collect();
        let joined = members.iter().map(|(name, member, _, votes)| {
            let incarnation = spec.node(name).map_or(INCARNATION_FIRST, |node| node.incarnation);
            let (member, initial_cluster) = (member.get(), initial_cluster.clone());
            (name.clone(), Joined { member, votes: *votes, incarnation, initial_cluster })
        });
        let joined = joined.collect();
        let first = Self::of_epoch(spec, uuid, Epoch::new(before.get() + 1)).sealed();
        Self { joined, initial_cluster, adopted: Some(cluster.get()), ..first }
    }

    /// Keeps the identity that an earlier manager wrote into the members' data directories. Their records permit no other (R3).
    #[must_use]
    pub fn with_identity(self, identity: lineage::Identity) -> Self {
        Self { uuid: identity.cluster, epoch: identity.epoch, token: identity.token, ..self }
    }

    /// The record for a cluster that replaces one destroyed in epoch `destroyed`. The higher epoch
    /// gives it a new token, cluster ID and member IDs (R2, R9).
    #[must_use]
    pub fn after_destroyed(spec: &ClusterSpec, uuid: Uuid, destroyed: Epoch) -> Self {
        Self::of_epoch(spec, uuid, Epoch::new(destroyed.get() + 1))
    }

    fn of_epoch(spec: &ClusterSpec, uuid: Uuid, epoch: Epoch) -> Self {
        Self { token: format!("{}-{epoch}", spec.token), epoch, ..Self::first(spec, uuid) }
    }

    /// The identity stored in the members' data directories and records (docs/on-disk.md).
    #[must_use]
    pub fn identity(&self) -> lineage::Identity {
        lineage::Identity {
            cluster: self.uuid,
            epoch: self.epoch,
            token: self.token.clone(),
            cluster_id: Some(self.cluster_id()),
        }
    }

    /// Replaces a prepared record that never formed a cluster. The higher epoch gives it a token
    /// that no earlier process has (R2, R9).
    #[must_use]
    pub fn after_abort(&self, spec: &ClusterSpec) -> Self {
        assert!(self.initial_state == InitialState::New, "a formed cluster is never given up (R2)");
        Self::of_epoch(spec, self.uuid, Epoch::new(self.epoch.get() + 1))
    }

    /// The record after the cluster has formed. This is irreversible (R2).
    #[must_use]
    pub fn sealed(&self) -> Self {
        Self { initial_state: InitialState::Existing, ..self.clone() }
    }

    /// The cluster and member IDs that a node's data directory must hold. `None` if the record does
    /// not list the node as a member.
    #[must_use]
    pub fn member(&self, node: &str) -> Option<(ClusterId, MemberId)> {
        match self.joined.get(node) {
            Some(joined) => Some((self.cluster_id(), MemberId::new(joined.member))),
            None if self.left.contains(node) => None,
            None => self.bootstrap_member(node),
        }
    }

    /// The recorded incarnation of a node, if it is a member.
    #[must_use]
    pub fn incarnation(&self, node: &str) -> Option<u64> {
        match self.joined.get(node) {
            Some(joined) => Some(joined.incarnation),
            None if !self.members().any(|member| member == node) => None,
            None => Some(self.incarnations.get(node).copied().unwrap_or(INCARNATION_FIRST)),
        }
    }

    /// The recorded members: initial ones in bootstrap order, then later ones by name.
    pub fn members(&self) -> impl Iterator<Item = &str> {
        let first = self.initial_cluster.iter().map(|(name, _)| name.as_str());
        let first =
            first.filter(|name| !self.left.contains(*name) && !self.joined.contains_key(*name));
        first.chain(self.joined.keys().map(String::as_str))
    }

    /// The recorded number of voters. A promotion just before a crash may be missing.
    #[must_use]
    pub fn voters(&self) -> usize {
        let votes = |node: &&str| self.joined.get(*node).is_none_or(|joined| joined.votes);
        self.members().filter(votes).count()
    }

    /// The `initial-cluster` that a node is started with.
    #[must_use]
    pub fn initial_cluster_of(&self, node: &str) -> &[(String, Vec<String>)] {
        self.joined.get(node).map_or(&self.initial_cluster, |joined| &joined.initial_cluster)
    }

    /// The cluster and member IDs that etcd derives for an initial member from its peer URLs and
    /// the token. They show whether a data directory belongs to this generation.
    #[must_use]
    pub fn bootstrap_member(&self, node: &str) -> Option<(ClusterId, MemberId)> {
        let (_, urls) = self.initial_cluster.iter().find(|(name, _)| name == node)?;
        Some((self.cluster_id(), MemberId::new(self.member_id(urls))))
    }

    /// The etcd cluster ID: the adopted one, or else derived from the initial members and the
    /// token.
    pub fn cluster_id(&self) -> ClusterId {
        if let Some(cluster) = self.adopted {
            return ClusterId::new(cluster);
        }
        let mut members: Vec<u64> =
            self.initial_cluster.iter().map(|(_, urls)| self.member_id(urls)).collect();
        members.sort_unstable();
        let all: Vec<u8> = members.iter().flat_map(|member| member.to_be_bytes()).collect();
        ClusterId::new(first_eight(&all))
    }

    fn member_id(&self, urls: &[String]) -> u64 {
        let mut urls = urls.to_vec();
        urls.sort();
        first_eight((urls.concat() + &self.token).as_bytes())
    }
}

/// The serde default for records from older builds, which have no incarnation.
pub const fn first_incarnation() -> u64 {
    INCARNATION_FIRST
}

fn first_eight(hashed: &[u8]) -> u64 {
    let hash = Sha1::digest(hashed);
    hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

mod epoch_number {
    use base::Epoch;
    use serde::{Deserialize, Deserializer, Serializer};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub(crate) fn serialize<S: Serializer>(epoch: &Epoch, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(epoch.get())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Epoch, D::Error> {
        u64::deserialize(from).map(Epoch::new)
    }
}
