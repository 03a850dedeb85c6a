//! Checks that the cluster's data fits the space quota of a new or converted `etcd-node` member. One
//! member that exceeds its quota stops all writes.

use base::limits::QUOTA_BACKEND_BYTES_DEFAULT;
use spec::{Binary, NodeSpec};

use crate::{
    action::{Note, NoteKind},
    assessment::Assessment,
    observation::{DataFormat, NodeObservation, Role},
    release::note,
};

const MIB: u64 = 1024 * 1024;

/// The note for a node that will run `etcd-node` with too small a quota.
pub(crate) fn too_small(assessment: &Assessment<'_>, name: &str) -> Option<Note> {
    let node = assessment.spec.node(name)?;
    let observed = assessment.observed(name);
    let program = observed.and_then(|it| it.spec_program(node, &assessment.observation.manager));
    if node.binary != Binary::InTree && !program.is_some_and(|it| it.is_ours) {
        return None;
    }
    let quota = quota_bytes(node);
    let sizes = || assessment.observation.nodes.iter().filter_map(|it| Some((it, in_use(it)?)));
    let ours = || sizes().filter(|(it, _)| it.format() == Some(DataFormat::EtcdNode));
    // The new member is no fuller than an existing one, and a full quota must not prevent a repair.
    if ours()
        .filter_map(|(it, _)| assessment.spec.node(&it.name))
        .any(|it| quota_bytes(it) <= quota)
    {
        return None;
    }
    let converted = |bytes: u64| bytes.saturating_add(bytes / 10);
    let needed = ours().map(|(_, bytes)| bytes).max();
    let needed = needed.or_else(|| sizes().map(|(_, bytes)| converted(bytes)).max())?;
    if needed < quota {
        return None;
    }
    let needed = needed.div_ceil(MIB);
    let text = format!(
        "its database may take {needed} MiB in etcd-node, but its quota is {} MiB, so the cluster could reject writes",
        quota / MIB
    );
    let remedy = format!(
        "set `quota-backend-bytes` to at least \"{}MiB\" for this node, then apply again",
        needed + needed.div_ceil(4)
    );
    Some(note(NoteKind::Blocked, Some(&node.name), text, &remedy))
}

fn in_use(node: &NodeObservation) -> Option<u64> {
    let status = node.status.known().filter(|it| it.role != Role::Learner)?;
    Some(status.db_in_use_bytes.unwrap_or(status.db_bytes))
}

/// Zero selects etcd's default, and a negative value disables the quota.
fn quota_bytes(node: &NodeSpec) -> u64 {
    let given = node.flags.get("quota-backend-bytes").and_then(|it| it.parse::<i64>().ok());
    let bytes = given.filter(|it| *it != 0).unwrap_or(QUOTA_BACKEND_BYTES_DEFAULT);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
