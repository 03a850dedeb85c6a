//! Advises how to adopt a cluster again after it was restored with etcd's own tools. Pure.

use base::ClusterId;
use control::ControlState;
use host::problem::{AdvisedCommand, Precondition, Remedy};
use plan::{DataDir, Observation};
use spec::{Binary, ClusterSpec};

/// The next step if the voters' data directories hold another cluster than the recorded one, or most
/// are older than recorded. `etcdutl` keeps the cluster ID if it gets the same token and peer URLs.
pub(super) fn advice(
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
) -> Option<Remedy> {
    let is_idle = state.recovery.is_none() && state.goal.is_none();
    let lineage = state.formed_lineage().filter(|_| is_idle)?;
    let voters: Vec<&str> = lineage.members().collect();
    let dir = |name: &&str| observation.node(name)?.data_dir.known().copied();
    let dirs: Vec<Option<DataDir>> = voters.iter().map(dir).collect();
    let Some((at, found)) = replacement(lineage.cluster_id(), &dirs) else {
        let node = spec.node(voters.get(outdated(&dirs)?)?);
        let node = node.filter(|node| node.binary != Binary::InTree)?;
        let text = format!(
            "most data directories are older than recorded. If the wrong disks are mounted, fix that. If you ran `etcdutl snapshot restore` and want to keep that data, stop any etcd that you started yourself, and on the host of {}, run `etcd-manager restore --from-snapshot {}`. Otherwise run",
            node.name,
            base::shell::word(&node.data_dir.display().to_string())
        );
        let recover = AdvisedCommand::Recover { lost: Vec::new() };
        return Some(Remedy::run(text, recover).only_if(Precondition::DataIsGivenUp));
    };
    let node = spec.node(voters.get(at)?)?;
    let snapshot = Some(node.data_dir.display().to_string());
    let text = format!(
        "the data directories hold cluster {found} instead of {}, as after `etcdutl snapshot restore`. If the wrong disks are mounted, fix that. Otherwise stop any etcd that you started yourself, and take the cluster back: on the host of {}, run",
        lineage.cluster_id(),
        node.name,
    );
    Some(
        Remedy::run(text, AdvisedCommand::Restore { snapshot })
            .only_if(Precondition::DataIsGivenUp),
    )
}

/// The first voter whose data is older than recorded, if that is so for a majority.
fn outdated(dirs: &[Option<DataDir>]) -> Option<usize> {
    let is_stale = |dir: &Option<DataDir>| *dir == Some(DataDir::Stale);
    let count = dirs.iter().filter(|dir| is_stale(dir)).count();
    dirs.iter().position(is_stale).filter(|_| count > dirs.len() / 2)
}

/// The first voter that holds the other cluster, and that cluster's ID. A minority counts only if no
/// other voter may have data, because a host that missed a recovery also holds another cluster.
fn replacement(own: ClusterId, dirs: &[Option<DataDir>]) -> Option<(usize, ClusterId)> {
    let held = |dir: &Option<DataDir>| match dir {
        Some(DataDir::Formed { cluster, .. }) => Some(*cluster),
        _ => None,
    };
    let is_empty = |dir: &&Option<DataDir>| matches!(dir, Some(DataDir::Empty | DataDir::Emptied));
    let empty = dirs.iter().filter(is_empty).count();
    let others = dirs.iter().enumerate().filter_map(|(at, dir)| Some((at, held(dir)?)));
    others.filter(|(_, cluster)| *cluster != own).find(|(_, cluster)| {
        let holders = dirs.iter().filter(|dir| held(dir) == Some(*cluster)).count();
        holders > dirs.len() / 2 || holders + empty == dirs.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_outdated_directories_suggests_a_manual_restore() {
        let (stale, empty) = (Some(DataDir::Stale), Some(DataDir::Empty));
        assert_eq!(outdated(&[empty, stale, stale]), Some(1));
        assert_eq!(outdated(&[empty, stale, None]), None);
    }

    #[test]
    fn a_single_stale_directory_is_not_a_manual_restore() {
        let holds = |id: u64| Some(DataDir::Formed { cluster: id.into(), member: 1.into() });
        let found = |dirs: [Option<DataDir>; 3]| replacement(1.into(), &dirs);
        let empty = Some(DataDir::Empty);
        assert_eq!(found([holds(1), holds(2), holds(2)]), Some((1, 2.into())));
        assert_eq!(found([empty, empty, holds(2)]), Some((2, 2.into())));
        assert_eq!(found([holds(1), holds(1), holds(1)]), None);
        assert_eq!(found([holds(1), empty, holds(2)]), None);
        assert_eq!(found([None, empty, holds(2)]), None);
        assert_eq!(found([holds(3), empty, holds(2)]), None);
    }
}
