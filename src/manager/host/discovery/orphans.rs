//! Finds members that an earlier agent of this host managed, after the agent's state directory was lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use base::ErrorChain;
use lineage::Identity;
use records::{BootstrapPhase, Marker, Record, RecordError, RecordHeader, record_dir};
use spec::{ClusterSpec, NodeSpec};
use supervise::discover;

use crate::{
    discovery::{FoundMember, Scope, find_members},
    host::{Host, HostSettings},
};

/// Members of this host that the control state does not know.
#[derive(Debug, Default)]
pub struct Orphans {
    /// All their names, running or not.
    pub names: BTreeSet<String>,
    pub running: Vec<FoundMember>,
    /// Running members of `etcd-node` whose record directory is gone. They exit when they next write to it.
    pub without_record: Vec<String>,
}

/// Finds orphans by their shims and their records. Meaningful only while the control state has no cluster.
pub async fn find_orphans(host: &Host) -> Orphans {
    let recorded = recorded_nodes(&host.settings);
    let supervised = discover::nodes_with_shim(&host.settings.state_dir);
    if recorded.is_empty() && supervised.is_empty() {
        return Orphans::default();
    }
    let (mut running, _) = find_members(&*host.settings.disk, None, None, Scope::All).await;
    running.retain(|FoundMember { node, .. }| {
        supervised.contains(&node.name) || recorded.get(&node.name) == Some(&node.data_dir)
    });
    let names = running.iter().map(|member| member.node.name.clone());
    let disk = &*host.settings.disk;
    let lacks_record = |member: &&FoundMember| {
        let marker = Marker::read(disk, &member.node.data_dir).ok().flatten();
        marker.is_some_and(|marker| !disk.exists(&marker.record).unwrap_or(true))
    };
    let without_record = running.iter().filter(lacks_record).map(|it| it.node.name.clone());
    Orphans {
        names: names.chain(recorded.into_keys()).collect(),
        without_record: without_record.collect(),
        running,
    }
}

/// Nodes whose record and data directory still belong together, with that directory.
fn recorded_nodes(settings: &HostSettings) -> BTreeMap<String, PathBuf> {
    let HostSettings { disk, records, .. } = settings;
    let children = |dir: &Path| disk.list(dir).unwrap_or_default();
    let dirs = children(records).into_iter().flat_map(|cluster| children(&cluster.path));
    let intact = dirs.filter_map(|dir| {
        let header: RecordHeader =
            Record::open_read_only(disk.clone(), &dir.path).read().ok()??;
        let marker = Marker::read(&**disk, &header.data_dir).ok()??;
        let is_intact = header.bootstrap == BootstrapPhase::Formed && marker.claim == header.claim;
        is_intact.then_some((header.node, header.data_dir))
    });
    intact.collect()
}

/// The cluster identity in each managed data directory of this host, or why this agent could not start the node with it.
pub(crate) fn identities(
    host: &Host,
    spec: &ClusterSpec,
    is_full_draft: bool,
) -> BTreeMap<String, Result<Identity, String>> {
    // Only an adoption needs them.
    if host.control.state().lineage().is_some() || !is_full_draft {
        return BTreeMap::new();
    }
    let is_own = |node: &&NodeSpec| host.name().is_none_or(|own| node.host == own);
    let is_allowed = |node: &&NodeSpec| {
        host.desired.rules().is_none_or(|(allow, _)| allow.permits(spec, node).is_ok())
    };
    let nodes = spec.nodes.iter().filter(is_own).filter(is_allowed);
    nodes
        .filter_map(|node| {
            let found = identity(&host.settings, node).transpose()?;
            Some((node.name.clone(), found.map_err(|error| error.to_string())))
        })
        .collect()
}

/// Why this agent cannot start a node under the identity in its data directory.
#[derive(Debug, thiserror::Error)]
enum IdentityError {
    #[error("{}", ErrorChain(.0))]
    Record(RecordError),
    #[error(
        "the member record is in {}, but this agent keeps records in {}. Use the `state-dir` and `record-dir` that the cluster had before",
        record.display(), records.display()
    )]
    RecordElsewhere { record: PathBuf, records: PathBuf },
}

fn identity(settings: &HostSettings, node: &NodeSpec) -> Result<Option<Identity>, IdentityError> {
    let marker = Marker::read(&*settings.disk, &node.data_dir).map_err(IdentityError::Record)?;
    let Some(marker) = marker else { return Ok(None) };
    let own = record_dir(&settings.records, marker.identity.cluster, &node.name)
        .map_err(IdentityError::Record)?;
    if own == marker.record {
        return Ok(Some(marker.identity));
    }
    Err(IdentityError::RecordElsewhere { record: marker.record, records: settings.records.clone() })
}
