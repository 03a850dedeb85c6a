//! Decides how far the rescued users and roles can be trusted.

use std::collections::BTreeSet;

use backend::Bucket;
use prost::Message;
use state::{Envelope, StateError};
use wire::{authpb, etcdserverpb::RequestHeader, raftpb::Entry};

use crate::{
    buckets::{AUTH, TERM, Table},
    database::Condition,
    draft::Draft,
    effects::Effect,
    error::RescueError,
    log::effects,
    permissions,
    report::{Access, Uncertainty},
};

/// Makes an entry pass every permission check.
pub(crate) fn as_root(mut entry: Entry) -> Entry {
    let header = RequestHeader {
        username: "root".into(),
        auth_revision: u64::MAX,
        ..RequestHeader::default()
    };
    // In protobuf, a field that is appended overrides the earlier one.
    let suffix = Envelope { header: Some(header), ..Envelope::default() }.encode_to_vec();
    let payload = entry.data.filter(|it| !it.is_empty());
    entry.data = payload.map(|it| [&it[..], &suffix].concat().into());
    entry
}

pub(crate) fn check(draft: &Draft<'_>) -> Result<Access, RescueError> {
    let (evidence, tree, log) = (draft.evidence, draft.auth, &draft.evidence.log);
    let is_continued = if draft.uncertain.contains(&Uncertainty::End) {
        let is_last = evidence
            .files
            .get(&tree.file)
            .is_some_and(|it| evidence.files.values().all(|other| other.revision <= it.revision));
        tree.is_latest && is_last && tree.revision.is_none_or(|it| it >= draft.end.revision)
    } else {
        true
    } && (evidence.leads(tree, draft.end.index) || has_no_change_in_gaps(draft));
    let is_whole = tree.has_whole(&AUTH);
    if is_whole && is_continued && has_current_pages(draft)? {
        return Ok(Access::Intact);
    }
    let was_open = evidence.anchors.0.last().is_some_and(|write| {
        let since = log.between(write.index - 1, u64::MAX);
        since[0].is_anonymous
            && !effects(since).any(|it| *it.1 == Effect::Auth)
            && !evidence
                .trees
                .iter()
                .any(|it| it.index >= write.index && it.buckets.tables.is_auth_enabled())
    });
    let is_unused = is_whole && draft.gap.is_some() && !permissions::is_used(evidence);
    Ok(match (was_open || is_unused, is_whole) {
        (true, _) => Access::Unused,
        (false, true) => Access::Outdated,
        (false, false) => Access::Lost,
    })
}

/// Every change to users and roles raises the auth revision, and so does disabling authentication.
/// A request behind the last gap that has the rescued revision shows that the gaps hide none.
fn has_no_change_in_gaps(draft: &Draft<'_>) -> bool {
    let (log, tables) = (&draft.evidence.log, &draft.tables);
    let latest = log.run_until(draft.end.index).iter().map(|it| it.auth_revision).max();
    draft.gap.is_some()
        && draft.auth.matches_log
        && tables.is_auth_enabled()
        && latest == Some(tables.auth_revision())
}

/// Pages of users and roles do not show their age. If they are current, applying the logged changes
/// a second time ends in the same state.
fn has_current_pages(draft: &Draft<'_>) -> Result<bool, RescueError> {
    let (evidence, tree) = (draft.evidence, draft.auth);
    let apart: Vec<_> = AUTH.into_iter().filter(|it| !tree.buckets.current.contains(it)).collect();
    if apart.is_empty() || evidence.condition(tree) == Condition::Checksummed {
        return Ok(true);
    }
    let stored = &tree.buckets.tables;
    let mut again = evidence.workspace.simulate(&stored.only(&AUTH), &|_| Ok(()))?;
    let until = evidence.log.run_until(tree.index).iter();
    for logged in until.chain(evidence.log.between(tree.index, draft.end.index)) {
        if *logged.effects == [Effect::Account] {
            let entry = evidence.log.read(logged)?;
            let entry = if logged.is_anonymous { as_root(entry) } else { entry };
            if let Err(StateError::Backend(error)) = again.machine.apply(&entry, &|_| false) {
                return Err(error.into());
            }
        }
    }
    // Before 3.5, each member hashes a password with its own salt.
    let has_logged_hashes = stored.number(TERM) > 0;
    for bucket in apart {
        let facts = |table: &Table| facts(bucket, table, has_logged_hashes);
        if !evidence.can_check(tree, bucket)
            || facts(&again.rows(bucket, b"")?) != facts(&draft.tables[bucket])
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Each name with its roles or permissions, regardless of their order and of repetitions.
fn facts(bucket: Bucket, table: &Table, with_password: bool) -> Vec<BTreeSet<Vec<u8>>> {
    let of_row = |row: &Vec<u8>| {
        if bucket == Bucket::AuthRoles {
            let role = authpb::Role::decode(&row[..]).unwrap_or_default();
            let permissions = role.key_permission.iter().map(Message::encode_to_vec);
            return permissions.chain([role.name.to_vec()]).collect();
        }
        let user = authpb::User::decode(&row[..]).unwrap_or_default();
        let password = if with_password { &user.password[..] } else { b"" };
        user.roles
            .iter()
            .map(|it| it.to_vec())
            .chain([[&user.name[..], b":", password].concat()])
            .collect()
    };
    table.values().filter(|_| bucket != Bucket::Auth).map(of_row).collect()
}
