//! Keeps API v2 data from becoming unreachable, or from stopping a member, when the binary changes.

use base::{
    flags::parse_bool,
    versions::{Capability, Program, Release},
};

use crate::{
    action::{Action, Note},
    check::{
        CheckInput,
        versions::{refused, started},
    },
    observation::{DataDir, DataFormat, NodeObservation, Process, V2Data},
};

const SOURCE: &str = "https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/#v2-store";
/// With this value of `v2-deprecation`, etcd 3.6 starts although v2 keys remain.
const SKIP_CHECK: &str = "write-only-skip-check";
const MIGRATE: &str = "on the current version with `enable-v2 = true`, run `etcd-manager migrate-v2 --prefix PREFIX --delete` to move them to API v3 (docs/start/migrate-v2.md), then remove `enable-v2`, apply, and repeat this change";

/// One note at most, because all members hold the same keys.
pub(crate) fn v2_data_is_not_left_behind(case: &CheckInput<'_>) -> Vec<Note> {
    let evaluate = |node: &NodeObservation| {
        let next = node.next_program()?;
        let last = node.version()?.release;
        if !next.is_ours && next.can(Capability::ApiV2) {
            let is_disabled_by_default =
                last.can(Capability::ApiV2ByDefault) && !next.can(Capability::ApiV2ByDefault);
            return default_changes(case, node, next).filter(|_| is_disabled_by_default);
        }
        let is_new = last < next.release() || node.changes_format();
        if !is_new || !last.can(Capability::ApiV2) {
            return None;
        }
        keys_remain(case, node, next)
            .or_else(|| accounts_remain(case, node, next))
            .or_else(|| is_served(case, node, next))
            .or_else(|| requests_remain(case, node, next))
    };
    started(case).into_iter().find_map(|(node, _)| evaluate(node)).into_iter().collect()
}

fn flag<'a>(case: &CheckInput<'a>, node: &NodeObservation, name: &str) -> Option<&'a String> {
    case.spec.node(&node.name)?.flags.get(name)
}

fn described(found: &V2Data) -> String {
    let more = found.keys.saturating_sub(found.examples.len());
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("it holds API v2 keys ({:?}{more})", found.examples)
}

/// 3.3 serves API v2 by default, and 3.4 does not. The spec must decide if there are keys.
fn default_changes(case: &CheckInput<'_>, node: &NodeObservation, next: Program) -> Option<Note> {
    let holds = match node.v2().and_then(|fact| fact.known()) {
        _ if flag(case, node, "enable-v2").is_some() => return None,
        _ if node.data_dir.known() == Some(&DataDir::Empty) => return None,
        Some(found) if found.keys == 0 => return None,
        Some(found) => described(found),
        None => "it may hold API v2 keys".to_owned(),
    };
    let text = format!("{holds}, and {next} does not serve that API by default");
    let remedy = "set `enable-v2 = true` in the spec's flags to keep serving the keys, or `enable-v2 = false` if no client needs them; `etcd-manager migrate-v2` moves them to API v3";
    Some(refused(Some(&node.name), text, remedy))
}

fn keys_remain(case: &CheckInput<'_>, node: &NodeObservation, next: Program) -> Option<Note> {
    let found = node.v2()?.known().filter(|found| found.keys > 0)?;
    let (cause, remedy) = if next.release() >= Release::V3_6 {
        if is_waived(case, node) {
            return None;
        }
        if has_missed_deletion(case, node) {
            let text = format!("{}, which the running members have deleted", described(found));
            let remedy = format!(
                "run `etcd-manager start {}` so that it catches up on the current version, then repeat this change",
                node.name
            );
            return Some(refused(Some(&node.name), text, &remedy));
        }
        let abandon = format!("to abandon them instead, set `v2-deprecation = \"{SKIP_CHECK}\"`");
        (format!("etcd {} has no API v2", next.release()), format!("{MIGRATE}; {abandon}"))
    } else if node.has_auth || !found.accounts.is_empty() {
        let cause = "`etcd-node` does not serve them in a cluster with authentication or v2 users";
        (cause.to_owned(), MIGRATE.to_owned())
    } else if is_on(flag(case, node, "enable-v2")) {
        return None;
    } else {
        let keep = "set `enable-v2 = true` in the spec's flags to keep serving them";
        (format!("{next} does not serve them by default"), format!("{keep}; or {MIGRATE}"))
    };
    Some(refused(Some(&node.name), format!("{}, and {cause}", described(found)), &remedy))
}

/// Whether the node does not answer, and a member that does has no v2 keys.
fn has_missed_deletion(case: &CheckInput<'_>, node: &NodeObservation) -> bool {
    let has_none = |other: &NodeObservation| {
        other.status.known().is_some()
            && other.v2().and_then(|fact| fact.known()).is_some_and(|found| found.keys == 0)
    };
    node.status.known().is_none() && case.observation.nodes.iter().any(has_none)
}

fn is_on(value: Option<&String>) -> bool {
    value.is_some_and(|it| parse_bool(it) == Ok(true))
}

fn is_waived(case: &CheckInput<'_>, node: &NodeObservation) -> bool {
    flag(case, node, "v2-deprecation").is_some_and(|stage| stage == SKIP_CHECK)
}

/// etcd 3.6 does not start with v2 users or roles. `etcd-node` does as 3.5.
fn accounts_remain(case: &CheckInput<'_>, node: &NodeObservation, next: Program) -> Option<Note> {
    let accounts = &node.v2()?.known()?.accounts;
    if accounts.is_empty() || next.release() < Release::V3_6 || is_waived(case, node) {
        return None;
    }
    let text =
        format!("it holds API v2 users or roles ({accounts:?}), with which {next} does not start");
    let remedy = "with the current binary and `enable-v2 = true`, disable v2 authentication if it is enabled (`curl -u root -X DELETE URL/v2/auth/enable`) and delete each of them (`curl -X DELETE URL/v2/auth/users/NAME`, or `roles/NAME`); remove `enable-v2` and apply; then change `binary`";
    let remedy = if node.format() == Some(DataFormat::EtcdNode) {
        &format!(
            "to abandon them, set `v2-deprecation = \"{SKIP_CHECK}\"` in the spec's flags; to delete them, first switch to stock etcd 3.5 (\"API v2 data\" in docs/changes/upgrades.md)"
        )
    } else {
        remedy
    };
    Some(refused(Some(&node.name), text, remedy))
}

/// While any member serves API v2, clients can create v2 keys, and even health checks add v2
/// requests to the log.
fn is_served(case: &CheckInput<'_>, node: &NodeObservation, next: Program) -> Option<Note> {
    let runs_so = matches!(node.process.known(),
        Some(Process::Running(run)) if is_on(run.launch.environment.get("ETCD_ENABLE_V2")));
    let text =
        format!("it serves API v2, which etcd {} does not support ({SOURCE})", next.release());
    let remedy = "move its clients to API v3 and any keys with `etcd-manager migrate-v2`, remove `enable-v2` from the spec and apply it with the current version, then repeat this change";
    let is_refused =
        next.release() >= Release::V3_6 && (runs_so || is_on(flag(case, node, "enable-v2")));
    is_refused.then(|| refused(Some(&node.name), text, remedy))
}

/// etcd 3.6 panics on a v2 request in the part of the WAL that it replays.
fn requests_remain(case: &CheckInput<'_>, node: &NodeObservation, next: Program) -> Option<Note> {
    node.v2_requests_in_the_way()?;
    let is_snapshot = |action: &Action| matches!(action, Action::TakeSnapshot { node: it, .. } if *it == node.name);
    if next.is_ours {
        let text = "its WAL holds API v2 requests, and only a running member can take the snapshot that etcd 3.6 requires".to_owned();
        let remedy = "set `etcd-version` back to \"3.5\", apply and start the node, then raise the version again";
        return (!case.actions().any(is_snapshot)).then(|| refused(Some(&node.name), text, remedy));
    }
    let text = format!("its WAL holds API v2 requests, on which {next} would panic");
    // The snapshot needs a restart, which would run whatever is now at the binary's path.
    if let Some(Process::Running(run) | Process::Starting(run)) = node.process.known()
        && run.is_binary_replaced
    {
        let (path, last) = (run.launch.binary.display(), node.version()?);
        let text = format!(
            "{text}. A snapshot prevents that, but needs etcd {last}, and {path} was replaced"
        );
        let remedy = format!(
            "reinstall etcd {last} at {path} on every host and apply with `binary` set to that path; then install {next} at another path, set `binary` to it and apply again"
        );
        return Some(refused(Some(&node.name), text, &remedy));
    }
    let remedy = "start the node with its previous binary, reinstalling that if it was replaced, then upgrade with `etcd-manager apply`, which has it take a snapshot first";
    (!case.actions().any(is_snapshot)).then(|| refused(Some(&node.name), text, remedy))
}
