//! Compares the member list with the spec and the generation record. Provides the facts for membership
//! changes, and notes on drift.

use base::MemberId;
use spec::{InitialState, NodeSpec};

use crate::{
    action::{Note, NoteKind, Rule},
    assessment::Assessment,
    forecast::Forecast,
    observation::{DataDir, Fact, Member, Process},
    table::NodeDecision,
};

/// A recorded member whose node is no longer in the spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DroppedMember<'a> {
    pub(crate) node: &'a str,
    pub(crate) id: MemberId,
    /// Its member list entry, if it still has one.
    pub(crate) listed: Option<&'a Member>,
}

/// A node's member, if the cluster lists it.
pub(crate) fn listed<'a>(assessment: &Assessment<'a>, node: &str) -> Option<&'a Member> {
    let id = assessment.member_id(node)?;
    assessment.observation.members.known()?.iter().find(|member| member.id == id)
}

/// The recorded members that are no longer in the spec.
pub(crate) fn dropped<'a>(assessment: &Assessment<'a>) -> Vec<DroppedMember<'a>> {
    let Some(record) = assessment.lineage() else { return Vec::new() };
    record
        .members()
        .filter(|node| assessment.spec.node(node).is_none())
        .filter_map(|node| {
            let id = assessment.member_id(node)?;
            Some(DroppedMember { node, id, listed: listed(assessment, node) })
        })
        .collect()
}

/// The nodes that missed a recovery and have left the spec since, so that they never rejoin. Only
/// those count whose host reports them stopped on the replaced data.
pub(crate) fn dropped_after_recovery<'a>(assessment: &Assessment<'a>) -> Vec<&'a str> {
    let Some(record) = assessment.lineage() else { return Vec::new() };
    let holds_replaced_data = |node: &str| {
        assessment.observed(node).is_some_and(|observed| {
            matches!(observed.process, Fact::Known(Process::Stopped { .. }))
                && observed.data_dir == Fact::Known(DataDir::Stale)
        })
    };
    let recorded = assessment.history.nodes.keys().map(String::as_str);
    recorded
        .filter(|node| assessment.spec.node(node).is_none())
        .filter(|node| record.members().all(|member| member != *node))
        .filter(|node| holds_replaced_data(node))
        .collect()
}

/// Members that are in neither the spec nor the record, and so were added outside the manager.
pub(crate) fn unknown_members<'a>(assessment: &Assessment<'a>) -> Vec<&'a Member> {
    let Some(record) = assessment.lineage() else { return Vec::new() };
    let recorded: Vec<MemberId> = record
        .members()
        .chain(assessment.spec.nodes.iter().map(|node| node.name.as_str()))
        .filter_map(|node| assessment.member_id(node))
        .collect();
    // An unstarted member with a node's peer URLs belongs to that node: `AddLearner` reuses it.
    let awaited = |member: &Member| {
        let same = |node: &NodeSpec| same_set(&member.peer_urls, &node.advertise_peer_urls);
        member.client_urls.is_empty() && assessment.spec.nodes.iter().any(same)
    };
    let members = assessment.observation.members.known().map_or(&[][..], Vec::as_slice);
    members.iter().filter(|it| !recorded.contains(&it.id) && !awaited(it)).collect()
}

/// R5: the note for an unknown member that has not started or is still a learner.
pub(crate) fn being_added(assessment: &Assessment<'_>) -> Option<Note> {
    let members = unknown_members(assessment);
    let Member { id, peer_urls, .. } =
        members.into_iter().find(|it| it.learner || it.client_urls.is_empty())?;
    let text = format!("member {id} at {} is being added outside the manager", peer_urls.join(","));
    let remedy = format!("finish adding it, or run `etcd-manager ctl member remove {id}`");
    Some(Note { remedy, ..change_waits(None, text) })
}

/// A drift note for each unknown member.
pub(crate) fn drift(assessment: &Assessment<'_>) -> Vec<Note> {
    let note = |member: &Member| Note {
        kind: NoteKind::Drift,
        rule: None,
        node: None,
        text: format!(
            "the cluster has a member that is not in the spec: {} {:?} at {}",
            member.id,
            member.name,
            member.peer_urls.join(",")
        ),
        remedy: format!(
            "remove it with `etcd-manager ctl member remove {}` if it should not be there",
            member.id
        ),
    };
    unknown_members(assessment).into_iter().map(note).collect()
}

/// Refuses a spec whose members differ from those of the bootstrap in progress.
pub(crate) fn outgrown(assessment: &Assessment<'_>) -> Vec<Note> {
    let Some(record) = assessment.lineage().filter(|it| it.initial_state == InitialState::New)
    else {
        return Vec::new();
    };
    let recorded = |name: &str| record.initial_cluster.iter().find(|(node, _)| node == name);
    let refused = |node: &str, text: String, remedy: &str| Note {
        kind: NoteKind::Refused,
        rule: Some(Rule(2)),
        node: Some(node.to_owned()),
        text,
        remedy: format!("{remedy} until the bootstrap completes"),
    };
    let changed = assessment.spec.nodes.iter().filter_map(|node| match recorded(&node.name) {
        None => {
            let text = "the bootstrap in progress does not include it".to_owned();
            Some(refused(&node.name, text, "remove its [[node]]"))
        }
        Some((_, urls)) if !same_set(urls, &node.advertise_peer_urls) => {
            let text = format!("the bootstrap in progress uses the peer URLs {}", urls.join(","));
            Some(refused(&node.name, text, "restore those URLs"))
        }
        Some(_) => None,
    });
    let dropped =
        record.initial_cluster.iter().filter(|(name, _)| assessment.spec.node(name).is_none());
    let dropped = dropped.map(|(name, _)| {
        refused(name, "the bootstrap in progress includes it".to_owned(), "restore its [[node]]")
    });
    changed.chain(dropped).collect()
}

/// Refuses a spec that replaces most voters at once, which probably means that it is the wrong
/// file. Checked only before the first step: halfway through, the remaining removals can be a
/// majority of a temporarily smaller cluster.
pub(crate) fn refuse_mass_replacement(assessment: &Assessment<'_>) -> Option<Note> {
    if assessment.history.is_started {
        return None;
    }
    let members = assessment.observation.members.known()?;
    let dropped = dropped(assessment);
    let voter = |it: &&DroppedMember<'_>| it.listed.is_some_and(|member| !member.learner);
    let leaving = dropped.iter().filter(voter).count();
    let voters = members.iter().filter(|member| !member.learner).count();
    let joins = assessment.with(|decision| decision == NodeDecision::Join).len();
    let kept = assessment.spec.nodes.iter().any(|node| listed(assessment, &node.name).is_some());
    let most = leaving > voters / 2;
    (leaving > 0 && ((most && joins > 0) || !kept)).then(|| Note {
        kind: NoteKind::Refused,
        rule: Some(Rule(6)),
        node: None,
        text: format!("the spec replaces {leaving} of {voters} voters at once"),
        remedy:
            "check that this is the right spec; replace fewer than half of the voters in each apply"
                .to_owned(),
    })
}

/// Refuses an incarnation that is lower than the recorded one, or that would replace the only
/// voter.
pub(crate) fn renewals(assessment: &Assessment<'_>) -> Vec<Note> {
    let Some(record) = assessment.lineage() else { return Vec::new() };
    let members = assessment.observation.members.known().map_or(&[][..], Vec::as_slice);
    let voters = members.iter().filter(|member| !member.learner).count();
    let evaluate = |node: &NodeSpec| {
        let recorded = record.incarnation(&node.name)?;
        let refused = |rule: u8, text: String, remedy: String| Note {
            kind: NoteKind::Refused,
            rule: Some(Rule(rule)),
            node: Some(node.name.clone()),
            text,
            remedy,
        };
        let votes = || listed(assessment, &node.name).is_some_and(|member| !member.learner);
        if node.incarnation < recorded {
            let text = format!(
                "the spec has incarnation {}, but the member is already at {recorded}",
                node.incarnation
            );
            let remedy = format!(
                "if your file is outdated, run `etcd-manager spec --write`; otherwise set `incarnation = {recorded}`"
            );
            return Some(refused(17, text, remedy));
        }
        let others = assessment.spec.nodes.len() > 1;
        let alone = node.incarnation > recorded && voters == 1 && votes() && !others;
        alone.then(|| {
            let text = "cannot replace the only voter: the cluster's data would be lost".to_owned();
            let remedy = "add another node first".to_owned();
            refused(6, text, remedy)
        })
    };
    assessment.spec.nodes.iter().filter_map(evaluate).collect()
}

/// Whether the member list is known and has different peer URLs for this node from the spec.
pub(crate) fn has_outdated_peer_urls(assessment: &Assessment<'_>, node: &NodeSpec) -> bool {
    listed(assessment, &node.name)
        .is_some_and(|member| !same_set(&member.peer_urls, &node.advertise_peer_urls))
}

/// R5: permits a change only if every voter other than `target` is healthy or is being removed with
/// it. Otherwise adds a note. Missing permissions have been reported earlier.
pub(crate) fn permitted(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    target: &str,
) -> Option<()> {
    if !may_change_members(assessment) {
        return None;
    }
    if let Some(note) = needed_for_its_data(forecast, target) {
        forecast.notes.push(note);
        return None;
    }
    let unhealthy = unhealthy_others(assessment, forecast, target);
    if let Some(note) = being_added(assessment).filter(|_| unhealthy > 0) {
        forecast.notes.push(note);
        return None;
    }
    let text = match unhealthy {
        ..=0 => return Some(()),
        1 => "its membership change is waiting for an unhealthy voter to recover".to_owned(),
        ill => {
            format!("its membership change is waiting for {ill} unhealthy voters to recover")
        }
    };
    forecast.notes.push(change_waits(Some(target), text));
    None
}

/// Like [`permitted`], but adds no note.
pub(crate) fn is_permitted(assessment: &Assessment<'_>, forecast: &Forecast, target: &str) -> bool {
    may_change_members(assessment)
        && needed_for_its_data(forecast, target).is_none()
        && unhealthy_others(assessment, forecast, target) <= 0
}

/// R5: a healthy voter with data is not restarted, changed or removed while another voter runs
/// without data. It may hold the only copy on disk.
pub(crate) fn needed_for_its_data(forecast: &Forecast, node: &str) -> Option<Note> {
    let other = forecast.without_data().first()?;
    (forecast.is_healthy(node) && !forecast.without_data().contains(node)).then(|| Note {
        kind: NoteKind::Blocked,
        rule: Some(Rule(5)),
        node: Some(node.to_owned()),
        text: format!("it must keep running while {other} has no data directory"),
        remedy: format!("run `etcd-manager member replace {other}` first"),
    })
}

/// The number of unhealthy voters that block a change to `target`.
fn unhealthy_others(assessment: &Assessment<'_>, forecast: &Forecast, target: &str) -> i64 {
    let healthy = i64::try_from(forecast.healthy().len()).unwrap_or(i64::MAX);
    let is_voter = listed(assessment, target).is_some_and(|member| !member.learner);
    let excused = i64::from(is_voter && !forecast.is_healthy(target));
    forecast.voters() - healthy - excused - forecast.leaving_with(target)
}

/// The note for a postponed membership change (R5).
pub(crate) fn change_waits(node: Option<&str>, text: String) -> Note {
    Note {
        kind: NoteKind::Wait,
        rule: Some(Rule(5)),
        node: node.map(str::to_owned),
        text,
        remedy: String::new(),
    }
}

/// Whether the manager's etcd user has permission to change members.
pub(crate) fn may_change_members(assessment: &Assessment<'_>) -> bool {
    assessment.observation.missing_rights.is_none()
}

pub(crate) fn same_set(a: &[String], b: &[String]) -> bool {
    a.iter().all(|url| b.contains(url)) && b.iter().all(|url| a.contains(url))
}

/// Extends the note about a learner that does not run with the nodes that cannot join before it.
pub(crate) fn note_nodes_behind(
    assessment: &Assessment<'_>,
    forecast: &mut Forecast,
    learner: &NodeSpec,
) {
    let behind = assessment.with(|it| matches!(it, NodeDecision::Join | NodeDecision::Rejoin));
    let names: Vec<&str> = behind.iter().map(|node| node.name.as_str()).collect();
    let note = forecast.notes.iter_mut().find(|it| it.node.as_ref() == Some(&learner.name));
    if let Some(note) = note.filter(|_| !names.is_empty()) {
        note.text = format!(
            "{}; {} cannot join until this learner is promoted or removed from the spec",
            note.text,
            names.join(", ")
        );
    }
}
