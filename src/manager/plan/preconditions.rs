//! Preconditions of membership changes: the manager has the necessary etcd permissions, the old
//! data can be archived, and a new member has disk space.

use spec::{Binary, NodeSpec};

use crate::{
    action::{Note, NoteKind, Rule},
    assessment::Assessment,
    forecast::Forecast,
    membership,
    observation::{Fact, Storage},
    quota, release,
    table::NodeDecision,
};

/// The minimum space that a member needs in addition to its database: one WAL segment.
const LOG_BYTES: u64 = 64 * 1024 * 1024;
/// The space that a conversion needs in addition to 110% of the database.
const CONVERSION_MARGIN_BYTES: u64 = 8 * MIB;
const OUTSIDE: &str = "stop the node, mount that file system outside the data directory, set `wal-dir` to it, then apply again";
const FREE_SPACE: &str =
    "free disk space (`etcd-manager archives list` shows archived data), then apply again";
const MIB: u64 = 1024 * 1024;

/// Notes that the manager lacks etcd permissions, unless another note already covers it. This
/// blocks the plan only if the spec names a user, who is then unsuitable or lacks a valid password
/// on some host.
pub(crate) fn note_missing(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    let healthy = assessment.observation.nodes.iter().filter(|node| node.is_healthy());
    let on_host = || {
        let mut lacking = healthy.filter_map(|node| Some((node, node.missing_rights.as_ref()?)));
        lacking.next().map(|(node, fact)| (Some(node.name.clone()), fact))
    };
    let general = assessment.observation.missing_rights.as_ref().map(|fact| (None, fact));
    let Some((node, fact)) = general.or_else(on_host) else {
        let said = |note: &Note| forecast.notes.iter().any(|other| other.text.contains(&note.text));
        let bad = bad_password(assessment).filter(|note| !said(note));
        forecast.notes.extend(bad);
        return;
    };
    let is_named = assessment.spec.auth.is_some();
    let (kind, why) = match fact {
        Fact::Known(why) if is_named => (NoteKind::Blocked, why),
        Fact::Known(why) => (NoteKind::Drift, why),
        Fact::Unknown(why) if is_named => (NoteKind::Wait, why),
        Fact::Unknown(_) => return,
    };
    if !forecast.notes.iter().any(|note| note.text.contains(why)) {
        forecast.notes.push(Note {
            kind,
            rule: None,
            node,
            text: why.clone(),
            remedy: String::new(),
        });
    }
}

/// A drift note for an unusable password that is not needed at the moment.
fn bad_password(assessment: &Assessment<'_>) -> Option<Note> {
    let mut nodes = assessment.observation.nodes.iter();
    let (node, why) = nodes.find_map(|node| Some((&node.name, node.bad_password.as_ref()?)))?;
    let (node, text) = (Some(node.clone()), why.clone());
    Some(Note { kind: NoteKind::Drift, rule: None, node, text, remedy: String::new() })
}

/// Adds a note for each node whose membership change is blocked by missing permissions.
pub(crate) fn note_changes(assessment: &Assessment<'_>, forecast: &mut Forecast) {
    let what = "its membership cannot be changed";
    let is_changed = |node: &&NodeSpec| {
        let decision = assessment.decision(&node.name);
        let comes = [NodeDecision::Join, NodeDecision::Rejoin, NodeDecision::Replace];
        comes.map(Some).contains(&decision)
            || assessment.is_renewed(&node.name)
            || membership::listed(assessment, &node.name).is_some_and(|member| member.learner)
            || membership::has_outdated_peer_urls(assessment, node)
    };
    let changed = assessment.spec.nodes.iter().filter(is_changed).map(|node| node.name.as_str());
    let is_list_known = assessment.observation.members.known().is_some();
    let mut dropped = membership::dropped(assessment);
    dropped.retain(|it| it.listed.is_some() || !is_list_known);
    let changed = changed.chain(dropped.into_iter().map(|it| it.node));
    forecast.notes.extend(changed.filter_map(|node| note(assessment, Some(node), what)));
}

/// The note for a fact that is unknown because of missing permissions. Newer etcd versions report
/// the leader and the members only to authenticated users.
pub(crate) fn unseen(assessment: &Assessment<'_>, node: &str, what: &str) -> Option<Note> {
    let mut healthy = assessment.observation.nodes.iter().filter(|node| node.is_healthy());
    let is_hidden = healthy.all(|node| node.status.known().is_none());
    note(assessment, Some(node), what).filter(|_| is_hidden)
}

/// A leader is not stopped while its host's agent lacks permission to transfer leadership (R11).
pub(crate) fn cannot_hand_over(assessment: &Assessment<'_>, node: &str) -> Option<Note> {
    if assessment.spec.auth.is_none() || assessment.leader() != Some(node) {
        return None;
    }
    let missing = assessment.observed(node)?.missing_rights.as_ref()?;
    Some(note_of(missing, Some(node), "it is the leader, and leadership cannot be transferred"))
}

/// The note for an operation that missing permissions prevent.
pub(crate) fn note(assessment: &Assessment<'_>, node: Option<&str>, what: &str) -> Option<Note> {
    Some(note_of(assessment.observation.missing_rights.as_ref()?, node, what))
}

fn note_of(missing: &Fact<String>, node: Option<&str>, what: &str) -> Note {
    let (kind, text) = match missing {
        Fact::Known(why) => (NoteKind::Blocked, format!("{what}: {why}")),
        Fact::Unknown(why) => (NoteKind::Wait, why.clone()),
    };
    Note { kind, rule: None, node: node.map(str::to_owned), text, remedy: String::new() }
}

/// Holds back a change of binary while the API v2 data that it affects is unknown.
pub(crate) fn v2_is_known(assessment: &Assessment<'_>, forecast: &mut Forecast) -> Option<()> {
    let Some((node, why)) = assessment.observation.pending_v2_scan() else { return Some(()) };
    let text = format!("it has not been checked for API v2 data yet: {why}");
    forecast.notes.push(release::note(NoteKind::Wait, Some(node), text, "the remaining steps are planned after that check; run `etcd-manager plan` again to see them"));
    None
}

/// Checks that the node's data can be archived, and adds a note if not. Passes if its host reports
/// nothing.
pub(crate) fn can_leave(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &str,
) -> Option<()> {
    let Some(why) = storage(assessment, node).and_then(|it| it.blocker.as_ref()) else {
        return Some(());
    };
    let text = format!("its data cannot be archived: {why}");
    forecast.notes.push(blocked(node, text, "fix the cause, then apply again"));
    None
}

/// Checks that a member can be archived and a new one created in its directory.
pub(crate) fn can_return(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &str,
) -> Option<()> {
    can_leave(assessment, forecast, node)?;
    if let Some(inside) = storage(assessment, node).and_then(|it| it.mounted_inside.as_ref()) {
        let text = format!(
            "its data cannot be archived: a file system is mounted inside it, at {}",
            inside.display()
        );
        forecast.notes.push(blocked(node, text, OUTSIDE));
        return None;
    }
    can_join(assessment, forecast, node)
}

/// The reason why a new member cannot be created for this node, if any.
pub(crate) fn unfit(assessment: &Assessment<'_>, node: &str) -> Option<Note> {
    if let Some(why) = assessment.observed(node)?.cannot_start() {
        let text = format!("cannot create the member: {why}");
        return Some(Note { rule: None, ..blocked(node, text, "") });
    }
    // Without the password, its agent could not check that the member has caught up.
    let has_auth = assessment.observation.nodes.iter().any(|observed| observed.has_auth);
    if let Some(why) = assessment.observed(node)?.bad_password.as_ref().filter(|_| has_auth) {
        let text = format!("cannot create the member on {}: {why}", host(assessment, node));
        return Some(Note { rule: None, ..blocked(node, text, "fix the cause, then apply again") });
    }
    let why = storage(assessment, node)?.unfit.as_ref()?;
    let text = format!("cannot create the member in its data directory: {why}");
    Some(blocked(node, text, "fix the directory or change `data-dir`, then apply again"))
}

/// Checks that a new member can be created and has space for the largest existing database.
pub(crate) fn can_join(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    node: &str,
) -> Option<()> {
    let unsupported = crate::capabilities::lacks_learners(assessment, node);
    let obstacle = unsupported.or_else(|| unfit(assessment, node));
    if let Some(note) = obstacle.or_else(|| quota::too_small(assessment, node)) {
        forecast.notes.push(note);
        return None;
    }
    let Some(storage) = storage(assessment, node) else { return Some(()) };
    let needed = join_bytes(assessment, node);
    let Some(free) = storage.free_bytes.filter(|free| *free < needed) else { return Some(()) };
    let text = format!(
        "a new member needs {} MiB of disk space, but only {} MiB are free",
        needed.div_ceil(MIB),
        free / MIB
    );
    forecast.notes.push(blocked(node, text, FREE_SPACE));
    None
}

/// The disk space that a new member needs. Stock etcd uses the received snapshot as its database,
/// but `etcd-node` imports it into a second file.
fn join_bytes(assessment: &Assessment<'_>, node: &str) -> u64 {
    let imports = assessment.spec.node(node).is_some_and(|it| it.binary == Binary::InTree)
        || assessment.observed(node).is_some_and(|observed| observed.is_program_ours);
    let statuses =
        assessment.observation.nodes.iter().filter_map(|observed| observed.status.known());
    let most = statuses.map(|status| status.db_bytes).max().unwrap_or(0);
    most.saturating_mul(if imports { 2 } else { 1 }).saturating_add(LOG_BYTES)
}

/// The note for a member whose disk lacks the space for a converted copy of its database.
pub(crate) fn no_space_to_convert(assessment: &Assessment<'_>, node: &str) -> Option<Note> {
    let db_bytes = assessment.observed(node)?.status.known()?.db_bytes;
    let needed = db_bytes.saturating_add(db_bytes / 10).saturating_add(CONVERSION_MARGIN_BYTES);
    let free = storage(assessment, node)?.free_bytes.filter(|free| *free < needed)?;
    let text = format!(
        "converting its data needs about {} MiB of disk space, but only {} MiB are free",
        needed.div_ceil(MIB),
        free / MIB
    );
    Some(blocked(node, text, FREE_SPACE))
}

fn storage<'a>(assessment: &Assessment<'a>, node: &str) -> Option<&'a Storage> {
    assessment.observed(node)?.storage.as_ref()
}

fn host<'a>(assessment: &Assessment<'a>, node: &str) -> &'a str {
    assessment.spec.node(node).map_or("its host", |node| &node.host)
}

fn blocked(node: &str, text: String, remedy: &str) -> Note {
    Note {
        kind: NoteKind::Blocked,
        rule: Some(Rule(4)),
        node: Some(node.to_owned()),
        text,
        remedy: remedy.to_owned(),
    }
}
