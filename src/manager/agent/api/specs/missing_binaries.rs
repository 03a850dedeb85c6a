//! Plans an upgrade of stock etcd whose binary is not on the hosts yet, so that it can be reviewed.
//!
//! The hosts are observed with their present binary, and the new one's version is taken from the spec.
//! Nothing is run. An apply never assumes a version.

use std::path::Path;

use base::versions::{NodeVersion, Release, Version};
use plan::{DataFormat, Fact, NodeObservation, Observation, view::MissingBinary};
use spec::{Binary, ClusterSpec, Loaded};

use crate::{cluster::AgentContext, hosts};

/// The draft, with the applied binary for each node that changes from one path to another. `None` if no
/// node does, or if the agent is embedded, where nothing can be copied.
pub(super) fn with_applied_binaries(cluster: &AgentContext, draft: &Loaded) -> Option<Loaded> {
    let applied = cluster.spec().ok()?.filter(|_| cluster.group.is_some())?;
    let changed = draft.spec.nodes.iter().filter_map(|node| {
        let before = applied.node(&node.name).filter(|it| it.host == node.host)?;
        let (Binary::Path(old), Binary::Path(new)) = (&before.binary, &node.binary) else {
            return None;
        };
        (old != new).then_some((node.name.as_str(), old.as_path()))
    });
    let changed: Vec<(&str, &Path)> = changed.collect();
    changed.first()?;
    spec::edit::with_binaries(draft, &changed).ok()
}

/// Replaces the facts of the nodes whose hosts lack or do not allow the draft's binary, and lists those
/// binaries. `stand_in` is from [`with_applied_binaries`].
pub(super) async fn assume_installed(
    cluster: &AgentContext,
    draft: &ClusterSpec,
    stand_in: &Loaded,
    observation: &mut Observation,
    asks_programs: bool,
) -> Vec<MissingBinary> {
    if observation.nodes.iter().all(|node| node.program.known().is_some()) {
        return Vec::new();
    }
    let present = hosts::observe_draft(cluster, stand_in, asks_programs).await;
    let mut missing: Vec<MissingBinary> = Vec::new();
    for observed in &mut observation.nodes {
        let name = &observed.name;
        let Some((node, now)) = draft.node(name).zip(present.node(name)) else { continue };
        let is_changed = stand_in.spec.node(name).is_some_and(|it| it.binary != node.binary);
        let Binary::Path(path) = &node.binary else { continue };
        let running = now.status.known().map(|it| &it.version).or(now.last_version.as_ref());
        let version = assumed_version(path, draft.etcd_version, running.map(String::as_str));
        let Some(version) = version.filter(|_| is_changed && is_missing(observed, now)) else {
            continue;
        };
        let program = Fact::Known(version.clone());
        *observed = NodeObservation { program, is_program_ours: false, ..now.clone() };
        match missing.iter_mut().find(|it| it.path == *path) {
            Some(known) => known.nodes.push(node.name.clone()),
            None => missing.push(MissingBinary {
                path: path.clone(),
                nodes: vec![node.name.clone()],
                assumed_version: version,
            }),
        }
    }
    missing
}

/// `now` is the same node with its present binary. A host hides the directory of a node that it does not
/// allow.
fn is_missing(observed: &NodeObservation, now: &NodeObservation) -> bool {
    let Fact::Unknown(reason) = &observed.program else { return false };
    let is_stock = now.compatibility.as_ref().and_then(|it| it.format) == Some(DataFormat::Stock);
    let is_hidden = observed.data_dir.known().is_none() && now.data_dir.known().is_some();
    is_stock && (is_hidden || host::is_program_missing(reason))
}

/// The full version in the path. Otherwise the running one, unless `etcd-version` names another release.
fn assumed_version(
    path: &Path,
    setting: Option<NodeVersion>,
    running: Option<&str>,
) -> Option<String> {
    let text = path.to_string_lossy();
    let words = text.rsplit(|it: char| !it.is_ascii_digit() && it != '.');
    let mut versions = words.filter(|it| it.split('.').count() == 3).filter_map(Version::parse);
    if let Some(version) = versions.find(|it| it.release.major == 3) {
        return Some(version.to_string());
    }
    let changed = setting.map(NodeVersion::release);
    let changed = changed.filter(|it| running.and_then(Release::parse) != Some(*it));
    changed.map(|it| it.to_string()).or_else(|| running.map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_comes_from_the_path_then_the_setting_then_the_member() {
        for (path, setting, expected) in [
            ("/opt/etcd/3.6.18/bin/etcd", Some(NodeVersion::V3_5), "3.6.18"),
            ("/10.0.0.3/1.2.3/etcd-v3.5.33-linux-amd64/etcd", None, "3.5.33"),
            ("/opt/new/etcd", Some(NodeVersion::V3_6), "3.6"),
            ("/opt/new/etcd", Some(NodeVersion::V3_5), "3.5.21"),
            ("/opt/new/etcd", None, "3.5.21"),
        ] {
            let assumed = assumed_version(Path::new(path), setting, Some("3.5.21"));
            assert_eq!(assumed.as_deref(), Some(expected), "{path}");
        }
    }
}
