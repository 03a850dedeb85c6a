//! Finds the effects of a new spec that are destructive or cannot be undone.

use std::{collections::BTreeSet, time::Duration};

use base::versions::Release;
use spec::{
    BackupSpec, ClusterSpec, NodeSpec, RecoveryMode,
    accounts::{Access, Accounts},
};

use crate::{
    downgrade,
    observation::Observation,
    view::{Mark, PlanView, Risk},
};

fn loss(setting: impl Into<String>, text: impl Into<String>) -> Risk {
    Risk::destructive(setting, text)
}

/// The losses from replacing `current` with `next`. One loss may be listed twice.
pub(crate) fn destructive(current: &ClusterSpec, next: &ClusterSpec, plan: &PlanView) -> Vec<Risk> {
    let mut found = Vec::new();
    for node in removed(current, next, plan) {
        let verb = if next.node(&node).is_some() { "replaces" } else { "removes" };
        let text = format!("{verb} member {node}, and archives its data if its host answers");
        found.push(loss(format!("node.{node}"), text));
    }
    found.extend(plan.account_changes().filter_map(lost_access));
    if current.backup.is_some() && next.backup.is_none() {
        found.push(loss("backup", "turns off backups"));
    }
    let loses_tls = |node: &&NodeSpec| {
        let now = next.node(&node.name).map(uses_tls);
        now.is_some_and(|now| uses_tls(node).into_iter().zip(now).any(|(was, is)| was && !is))
    };
    let plain: Vec<&str> = current.nodes.iter().filter(loses_tls).map(|it| &*it.name).collect();
    if !plain.is_empty() {
        found.push(loss("tls.mode", format!("turns off TLS on {}", plain.join(", "))));
    }
    let has_client_tls = current.nodes.iter().any(|node| uses_tls(node)[0]);
    if has_client_tls && !current.is_tls_transition && next.is_tls_transition {
        found.push(loss("tls.transition", "admits plaintext clients without a certificate"));
    }
    if current.pki.is_some() && !current.has_open_peer_port && next.has_open_peer_port {
        found
            .push(loss("tls.restrict-peers", "opens the peer port to every certificate of the CA"));
    }
    if current.running.protect && !next.running.protect {
        found.push(loss("apply.protect", "turns off `protect`"));
    }
    let accounts = account_changes(&current.accounts, &next.accounts);
    found.extend(accounts.into_iter().filter_map(lost_access));
    found.extend(current.backup.iter().zip(&next.backup).flat_map(|it| lost_backups(it.0, it.1)));
    found.extend(lost_safeguards(current, next));
    found
}

/// The risks that nobody has accepted yet. A plan can also have steps that only complete or repair
/// `current`, such as the replacement of a member that has lost its data. Those were accepted with it.
pub(crate) fn unconfirmed(current: &ClusterSpec, next: &ClusterSpec, plan: PlanView) -> Vec<Risk> {
    let mut found = destructive(current, next, &PlanView::default());
    // These follow from a password file or from a change by hand, which no revision shows.
    let drift = plan.account_changes().filter(|(it, _)| !["enable", "delete-user"].contains(it));
    found.extend(drift.filter_map(lost_access));
    found.extend(plan.risks.into_iter().filter(|risk| risk.mark == Mark::Irreversible));
    found
}

/// The changes that applying the previous spec does not undo.
pub(crate) fn irreversible(next: &ClusterSpec, observation: &Observation) -> Vec<Risk> {
    let [.., newest] = Release::KNOWN;
    let upgrade = |node: &NodeSpec| {
        let observed = observation.node(&node.name)?;
        let from = observation.oldest_release();
        let to = observed.desired_release().filter(|to| Some(*to) > from)?;
        let text = if to > newest {
            format!(
                "runs etcd {to}, which may be irreversible: this build cannot verify or restore backups of versions after {newest}"
            )
        } else {
            let from = from.filter(|from| downgrade::unsupported(to, *from).is_some())?;
            format!("upgrades to etcd {to}, which has no downgrade to {from}")
        };
        let mut risk = loss("defaults.binary", text);
        risk.mark = Mark::Irreversible;
        Some(risk)
    };
    next.nodes.iter().filter_map(upgrade).collect()
}

fn lost_safeguards(current: &ClusterSpec, next: &ClusterSpec) -> Vec<Risk> {
    let mut found = Vec::new();
    let ends_renewal = current.renewal.is_some() && next.renewal.is_none();
    if ends_renewal && next.pki.is_some() {
        found.push(loss(
            "tls.renew",
            "turns off `renew`, so etcd accepts revoked certificates again",
        ));
    }
    if current.recovery.mode != RecoveryMode::Auto && next.recovery.mode == RecoveryMode::Auto {
        found.push(loss("recovery.mode", "allows automatic recoveries, which can lose writes"));
    }
    for old in &current.nodes {
        let Some(new) = next.node(&old.name) else { continue };
        let has = |node: &NodeSpec, flag: &str| {
            node.flags.get(flag).is_some_and(|it| !it.is_empty() && it != "false")
        };
        let drops = |flag: &str| uses_tls(new)[0] && has(old, flag) && !has(new, flag);
        if drops("trusted-ca-file") {
            found.push(loss("tls.client-cert-auth", "admits clients without a certificate"));
        } else if drops("client-cert-auth") {
            found.push(loss("tls.client-cert-user", "ends logins by certificate"));
        }
        if !ends_renewal && (drops("client-crl-file") || drops("peer-crl-file")) {
            found.push(loss("", "drops a revocation list, so etcd accepts its certificates again"));
        }
        if has(new, "unsafe-no-fsync") && !has(old, "unsafe-no-fsync") {
            let text =
                "turns on `unsafe-no-fsync`, so a power failure can lose acknowledged writes";
            found.push(loss("defaults.flags.unsafe-no-fsync", text));
        }
    }
    found
}

fn lost_backups(old: &BackupSpec, new: &BackupSpec) -> Vec<Risk> {
    let mut found = Vec::new();
    let dirs = old.to.iter().filter(|it| !old.is_staging && !new.to.contains(it));
    let stores = old.stores.iter().filter(|it| !new.stores.contains(it));
    for to in dirs.map(|it| it.display().to_string()).chain(stores.map(ToString::to_string)) {
        found.push(loss("backup.to", format!("ends backups to {to}")));
    }
    if old.key_file.is_some() && new.key_file.is_none() {
        found.push(loss("backup.key-file", "turns off the encryption of backups"));
    }
    for (key, is_lost, text) in [
        ("include-ca", old.include_ca && !new.include_ca, "stops storing the CA with the backups"),
        ("verify", old.verify && !new.verify, "turns off the test restores of backups"),
        (
            "deltas",
            old.deltas.is_some() && new.deltas.is_none(),
            "stops recording writes between backups",
        ),
    ] {
        if is_lost {
            found.push(loss(format!("backup.{key}"), text));
        }
    }
    for key in old.recipients.iter().filter(|it| !new.recipients.contains(it)) {
        found.push(loss("backup.recipients", format!("stops encrypting backups to the key {key}")));
    }
    let readable = if new.include_ca { "the backups and the CA" } else { "the backups" };
    for key in &new.recipients {
        if !old.recipients.contains(key) {
            found.push(loss("backup.recipients", format!("lets the key {key} decrypt {readable}")));
        } else if new.include_ca && !old.include_ca {
            found.push(loss("backup.include-ca", format!("lets the key {key} decrypt the CA")));
        }
    }
    if new.fit_disk && !old.fit_disk {
        found.push(loss(
            "backup.fit-disk",
            "lets hosts delete older backups if their disks are short of space",
        ));
    }
    found.extend(lowered_retention(old, new));
    found
}

pub(crate) fn lowered_retention(old: &BackupSpec, new: &BackupSpec) -> Vec<Risk> {
    let mut found = Vec::new();
    let local_limit = old.for_dirs().keep.max_bytes.unwrap_or(u64::MAX);
    let lowers_local = new.max_local_bytes.is_some_and(|it| it < local_limit);
    let (old, new) = (&old.keep, &new.keep);
    for (key, is_lower) in [
        ("keep-last", new.last < old.last),
        ("keep-hourly", new.hourly < old.hourly),
        ("keep-daily", new.daily < old.daily),
        ("keep-weekly", new.weekly < old.weekly),
        ("keep-monthly", new.monthly < old.monthly),
        ("keep-deltas", new.deltas < old.deltas),
        ("max-local-bytes", lowers_local),
        ("max-age", new.max_age.unwrap_or(Duration::MAX) < old.max_age.unwrap_or(Duration::MAX)),
        ("max-bytes", new.max_bytes.unwrap_or(u64::MAX) < old.max_bytes.unwrap_or(u64::MAX)),
    ] {
        if is_lower {
            let text = format!("lowers `{key}`, which can delete backups");
            found.push(loss(format!("backup.{key}"), text));
        }
    }
    found
}

/// Derives changes from the specs alone, because a plan has none while etcd does not answer.
fn account_changes<'a>(old: &'a Accounts, new: &Accounts) -> Vec<(&'a str, &'a str)> {
    let mut found = Vec::new();
    for (name, user) in &old.users {
        match new.users.get(name) {
            None => found.push(("delete-user", name.as_str())),
            Some(now) if !user.roles.is_subset(&now.roles) => {
                found.push(("revoke-role", name.as_str()));
            }
            Some(_) => {}
        }
    }
    for (name, granted) in &old.roles {
        let Some(now) = new.roles.get(name) else { continue };
        let is_kept = |(keys, access): (&String, &Access)| {
            now.get(keys).is_some_and(|it| it == access || *it == Access::ReadWrite)
        };
        if !granted.iter().all(is_kept) {
            found.push(("revoke", name.as_str()));
        }
    }
    match (old.enabled, new.enabled) {
        (Some(true), Some(false)) => found.push(("disable", "")),
        (Some(false), Some(true)) => found.push(("enable", "")),
        _ => {}
    }
    found
}

/// A change of users and roles that can shut a client out, or let all of them in.
fn lost_access((change, name): (&str, &str)) -> Option<Risk> {
    let (user, role) = (format!("user.{name}"), format!("role.{name}"));
    Some(match change {
        "delete-user" => {
            loss(user, format!("deletes user {name}, whose credentials then stop working"))
        }
        "set-password" => loss(user, format!("changes the password of user {name}")),
        "revoke-role" => loss(user, format!("takes a role from user {name}")),
        "revoke" | "restrict" => loss(role, format!("reduces the access of role {name}")),
        "enable" => {
            loss("auth.enabled", "turns on authentication, which refuses clients without a user")
        }
        "disable" => loss("auth.enabled", "turns off authentication"),
        _ => return None,
    })
}

/// For clients and for peers: whether any listener has TLS, and whether all have.
fn uses_tls(node: &NodeSpec) -> [bool; 4] {
    let (client, peer) = (&node.listen_client_urls, &node.listen_peer_urls);
    let is_tls = |url: &String| url.starts_with("https://");
    [
        client.iter().any(is_tls),
        client.iter().all(is_tls),
        peer.iter().any(is_tls),
        peer.iter().all(is_tls),
    ]
}

/// The members that the plan removes, and those that it removes once it is no longer blocked.
fn removed(current: &ClusterSpec, next: &ClusterSpec, plan: &PlanView) -> BTreeSet<String> {
    let planned = plan.removed_members();
    let leaves = |node: &&NodeSpec| {
        next.node(&node.name).is_none_or(|new| new.incarnation > node.incarnation)
    };
    let leaving = current.nodes.iter().filter(leaves);
    planned.chain(leaving.map(|node| node.name.as_str())).map(str::to_owned).collect()
}
