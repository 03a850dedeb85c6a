//! Interprets the observed facts about versions: the binary that each node runs, the one that it
//! should run, and the data that the change affects.

use std::path::Path;

use base::versions::{Capability, NodeVersion, Program, Release, Version};
use spec::{Binary, ClusterSpec, NodeSpec};

use crate::{
    action::{Note, NoteKind},
    observation::{DataDir, DataFormat, Fact, NodeObservation, Observation, Process, V2Data},
};

impl NodeObservation {
    /// The running version, or else the last one seen.
    pub(crate) fn version(&self) -> Option<Version> {
        let running = self.status.known().map(|status| &status.version);
        Version::parse(running.or(self.last_version.as_ref())?)
    }

    /// The spec's binary, unless the node already runs it.
    pub(crate) fn next_program(&self) -> Option<Program> {
        Program::parse(self.program.known()?, self.is_program_ours)
    }

    /// The spec's binary, whether or not the node already runs it. `manager` locates the bundled one.
    pub(crate) fn spec_program(&self, node: &NodeSpec, manager: &Path) -> Option<Program> {
        if self.program.known().is_some() {
            return self.next_program();
        }
        // A binary that is already running is not asked for its version.
        let Process::Running(run) = self.process.known()? else { return None };
        if run.is_binary_replaced || run.launch.binary != node.binary.resolve(manager) {
            return None;
        }
        let is_ours = node.binary == Binary::InTree || self.format() == Some(DataFormat::EtcdNode);
        Program::parse(&self.status.known()?.version, is_ours)
    }

    /// The release of the spec's binary, whether or not the node already runs it.
    pub(crate) fn desired_release(&self) -> Option<Release> {
        let running = || Release::parse(&self.status.known()?.version);
        self.next_program().map(Program::release).or_else(running)
    }

    /// The format of the member's data, if its directory holds a member.
    pub(crate) fn format(&self) -> Option<DataFormat> {
        let is_formed = matches!(self.data_dir, Fact::Known(DataDir::Formed { .. }));
        self.compatibility.as_ref()?.format.filter(|_| is_formed)
    }

    /// Whether the spec's binary cannot open the member's data, because one of them is `etcd-node`'s
    /// and the other is stock etcd's.
    #[must_use]
    pub fn changes_format(&self) -> bool {
        let both = self.format().zip(self.next_program());
        both.is_some_and(|(format, next)| next.is_ours != (format == DataFormat::EtcdNode))
    }

    /// Whether the spec's binary may stop serving API v2 where the current one can serve it, or
    /// `etcd_version` raises an `etcd-node` to 3.6. Only then is the member's v2 data examined.
    #[must_use]
    pub fn leaves_v2(&self, etcd_version: Option<Release>) -> bool {
        let Some((last, next)) = self.version().zip(self.next_program()) else { return false };
        if self.format() == Some(DataFormat::EtcdNode) {
            return last.release < Release::V3_6 && etcd_version >= Some(Release::V3_6);
        }
        let loses =
            |capability| last.release.can(capability) && (next.is_ours || !next.can(capability));
        self.format() == Some(DataFormat::Stock)
            && (loses(Capability::ApiV2) || loses(Capability::ApiV2ByDefault))
    }

    pub(crate) fn v2(&self) -> Option<&Fact<V2Data>> {
        self.compatibility.as_ref()?.v2.as_ref()
    }

    /// The v2 data, if the member needs a snapshot before it runs the spec's binary. Stock 3.6 panics on
    /// a v2 request, whether from its own WAL or from the log of an `etcd-node` that it joins.
    pub(crate) fn v2_requests_in_the_way(&self) -> Option<&V2Data> {
        let (next, found) = (self.next_program()?, self.v2()?.known()?);
        // Abandoned keys with a TTL add requests for as long as the member runs as 3.5.
        let is_optional = next.is_ours && found.keys > 0;
        (found.requests > 0 && !next.release().can(Capability::V2Keys) && !is_optional)
            .then_some(found)
    }

    /// Whether the member reports a storage version that it must lower for `release`. 3.5 is the
    /// lowest one.
    #[must_use]
    pub fn has_storage_above(&self, release: Release) -> bool {
        self.storage_version().is_some_and(|stored| stored > release.max(Release::V3_5))
    }

    pub(crate) fn storage_version(&self) -> Option<Release> {
        Release::parse(self.compatibility.as_ref()?.storage_version.as_deref()?)
    }

    /// The target of the downgrade that this member reports as enabled.
    #[must_use]
    pub fn downgrade_target(&self) -> Option<Release> {
        Release::parse(self.compatibility.as_ref()?.downgrade_to.as_deref()?)
    }
}

impl Observation {
    /// Why the spec's nodes cannot be restored from data that has API v2 keys, if they cannot.
    #[must_use]
    pub fn refusal_of_v2_keys(&self, spec: &ClusterSpec) -> Option<String> {
        self.nodes.iter().find_map(|node| {
        let release = next_release(node, spec).filter(|it| !it.can(Capability::V2Keys))?;
        Some(format!(
            "the data has API v2 keys or users, and {} runs etcd {release}, which does not support them. Use a cluster at 3.5, and run `etcd-manager migrate-v2` there before you upgrade. To keep only the v3 data, pass --discard-v2-keys to `restore` or `migrate`",
            node.name
        ))
    })
    }

    /// The target of the downgrade that any member reports as enabled.
    #[must_use]
    pub fn downgrade_target(&self) -> Option<Release> {
        self.nodes.iter().find_map(NodeObservation::downgrade_target)
    }

    /// A node whose API v2 data matters but is not known yet, and the reason.
    #[must_use]
    pub fn pending_v2_scan(&self) -> Option<(&str, &str)> {
        self.nodes.iter().find_map(|node| match node.v2()? {
            Fact::Unknown(why) => Some((node.name.as_str(), why.as_str())),
            Fact::Known(_) => None,
        })
    }

    /// This observation as if the pending scans had found no API v2 data. `None` if none is pending.
    pub(crate) fn assuming_empty_v2_scans(&self) -> Option<Self> {
        self.pending_v2_scan()?;
        let mut assumed = self.clone();
        let scans =
            assumed.nodes.iter_mut().filter_map(|it| it.compatibility.as_mut()?.v2.as_mut());
        for scan in scans.filter(|scan| scan.known().is_none()) {
            *scan = Fact::Known(V2Data::default());
        }
        Some(assumed)
    }

    /// The oldest release of any member, which bounds the cluster version. `None` if no member
    /// answers.
    #[must_use]
    pub fn oldest_release(&self) -> Option<Release> {
        let is_member = |node: &&NodeObservation| match (&node.data_dir, self.members.known()) {
            _ if node.status.known().is_some() => true,
            (Fact::Known(DataDir::Formed { member, .. }), Some(all)) => {
                all.iter().any(|it| it.id == *member)
            }
            _ => false,
        };
        let versions = self.nodes.iter().filter(is_member).filter_map(NodeObservation::version);
        let answers = self.nodes.iter().any(|node| node.status.known().is_some());
        versions.map(|version| version.release).min().filter(|_| answers)
    }

    /// Like [`Self::oldest_release`]. If no member answers, it uses the versions that they last ran.
    pub(crate) fn last_release(&self) -> Option<Release> {
        let formed = self.nodes.iter().filter(|node| node.format().is_some());
        let last = formed.filter_map(NodeObservation::version).map(|version| version.release);
        self.oldest_release().or_else(|| last.min())
    }
}

/// The release that a node will run after a restore.
fn next_release(node: &NodeObservation, spec: &ClusterSpec) -> Option<Release> {
    let stock = node.program.known().filter(|_| !node.is_program_ours);
    let running = node.status.known().map(|status| &status.version);
    let observed = stock.or(running).or(node.last_version.as_ref());
    spec.etcd_version.map(NodeVersion::release).or_else(|| Release::parse(observed?))
}

pub(crate) fn note(kind: NoteKind, node: Option<&str>, text: String, remedy: &str) -> Note {
    Note { kind, rule: None, node: node.map(str::to_owned), text, remedy: remedy.to_owned() }
}
