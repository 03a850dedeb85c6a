//! Decides which effects of a new spec need the operator's confirmation.

use std::collections::{BTreeMap, BTreeSet};

use ops::planning::view::PlanView;
use spec::{ClusterSpec, Loaded, NodeSpec};
use wire::agentpb::SpecResponse;

/// One phrase for each dangerous effect of replacing `applied` with `next`.
pub(crate) fn dangers(applied: &SpecResponse, next: &Loaded, plan_json: &str) -> Vec<String> {
    let current = spec::parse(applied.source.as_ref(), &applied.text).ok().map(|it| it.spec);
    let mut found = Vec::from_iter(outdated(applied, &next.text));
    for node in removed(current.as_ref(), &next.spec, plan_json) {
        let verb = if next.spec.node(&node).is_some() { "replaces" } else { "removes" };
        found.push(format!("{verb} member {node} and archives its data"));
    }
    found.extend(lost_access(&PlanView::parse(plan_json)));
    let Some(current) = current else { return found };
    if current.backup.is_some() && next.spec.backup.is_none() {
        found.push("turns off backups".to_owned());
    }
    let loses_tls = |node: &&NodeSpec| {
        let now = next.spec.node(&node.name).map(uses_tls);
        now.is_some_and(|now| uses_tls(node).into_iter().zip(now).any(|(was, is)| was && !is))
    };
    let plain: Vec<&str> = current.nodes.iter().filter(loses_tls).map(|it| &*it.name).collect();
    if !plain.is_empty() {
        found.push(format!("turns off TLS on {}", plain.join(", ")));
    }
    let has_client_tls = current.nodes.iter().any(|node| uses_tls(node)[0]);
    if has_client_tls && !current.is_tls_transition && next.spec.is_tls_transition {
        found.push("admits plaintext clients without a certificate".to_owned());
    }
    if current.pki.is_some() && !current.has_open_peer_port && next.spec.has_open_peer_port {
        found.push("opens the peer port to every certificate of the CA".to_owned());
    }
    found
}

/// The phrase for a spec that is based on an earlier revision.
pub(super) fn outdated(applied: &SpecResponse, text: &str) -> Option<String> {
    let older = older_revision(applied, text)?;
    Some(format!(
        "applies a spec that is based on revision {older}, undoing changes of the current \
         revision {} (compare it with `etcd-manager spec`)",
        applied.revision
    ))
}

/// The changes of users and roles that can shut a client out, or let all of them in.
fn lost_access(plan: &PlanView) -> BTreeSet<String> {
    let dangers = plan.account_changes().filter_map(|(change, name)| {
        Some(match change {
            "delete-user" => format!("deletes user {name}"),
            "set-password" => format!("changes the password of user {name}"),
            "revoke-role" => format!("takes a role from user {name}"),
            "revoke" | "restrict" => format!("reduces the access of role {name}"),
            "enable" => "turns on authentication, which refuses clients without a user".to_owned(),
            "disable" => "turns off authentication".to_owned(),
            _ => return None,
        })
    });
    dangers.collect()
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
fn removed(current: Option<&ClusterSpec>, next: &ClusterSpec, plan_json: &str) -> BTreeSet<String> {
    let plan = PlanView::parse(plan_json);
    let planned = plan.removed_members();
    let leaves = |node: &&NodeSpec| {
        next.node(&node.name).is_none_or(|new| new.incarnation > node.incarnation)
    };
    let leaving = current.iter().flat_map(|spec| &spec.nodes).filter(leaves);
    planned.chain(leaving.map(|node| node.name.as_str())).map(str::to_owned).collect()
}

/// The earlier revision that `text` resembles more than it resembles the current one.
fn older_revision(applied: &SpecResponse, text: &str) -> Option<u64> {
    let own = settings(text);
    let distance = |other: &str| {
        let other = settings(other);
        let keys: BTreeSet<_> = own.keys().chain(other.keys()).collect();
        keys.into_iter().filter(|key| own.get(*key) != other.get(*key)).count()
    };
    let to_current = distance(&applied.text);
    let earlier = applied.earlier.iter().rev().map(|it| (distance(&it.text), it.revision));
    match earlier.min_by_key(|(distance, _)| *distance) {
        Some((distance, revision)) => (distance < to_current).then_some(revision),
        // An older agent does not send its earlier revisions.
        None => Some(applied.copy_of).filter(|revision| *revision > 0),
    }
}

/// The lines of a spec as values by table, occurrence of that table, and key.
fn settings(text: &str) -> BTreeMap<(&str, usize, &str), &str> {
    let (mut found, mut counts) = (BTreeMap::new(), BTreeMap::new());
    let mut table = ("", 0);
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    for line in lines.filter(|line| !line.is_empty()) {
        if line.starts_with('[') {
            table = (line, *counts.entry(line).and_modify(|count| *count += 1).or_insert(0));
        } else {
            let (key, value) = line.split_once('=').unwrap_or((line, ""));
            found.insert((table.0, table.1, key.trim()), value.trim());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use wire::agentpb::EarlierSpec;

    use super::*;

    const ONE: &str = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"10.0.0.1\"\n";
    const N2: &str = "[[node]]\nname = \"n2\"\nhost = \"10.0.0.2\"\n";

    /// Each text is appended to `ONE`. The last revision is the current one.
    fn evaluate(revisions: &[&str], next: &str, plan_json: &str) -> Vec<String> {
        let mut earlier: Vec<EarlierSpec> = (1..)
            .zip(revisions)
            .map(|(revision, more)| EarlierSpec { revision, text: format!("{ONE}{more}") })
            .collect();
        let EarlierSpec { revision, text } = earlier.pop().unwrap();
        let source = "/c.toml".to_owned();
        let applied = SpecResponse { text, revision, source, earlier, ..SpecResponse::default() };
        let next = spec::parse("/c.toml".as_ref(), &format!("{ONE}{next}")).unwrap();
        let words = |danger: &String| danger.split(' ').take(3).collect::<Vec<_>>().join(" ");
        dangers(&applied, &next, plan_json).iter().map(words).collect()
    }

    #[test]
    fn removing_a_member_backups_or_tls_is_dangerous_and_adding_them_is_not() {
        for (more, danger) in [
            (N2, "removes member n2"),
            ("[backup]\nto = \"/b\"\n", "turns off backups"),
            ("[tls]\nmode = \"managed\"\n", "turns off TLS"),
        ] {
            assert_eq!(evaluate(&[more], "", "{}"), [danger]);
            assert!(evaluate(&[""], more, "{}").is_empty(), "{more}");
        }
    }

    #[test]
    fn dropping_the_restriction_of_peers_is_dangerous() {
        let open = "[tls]\nmode = \"managed\"\n";
        let restricted = format!("{open}restrict-peers = true\n");
        assert_eq!(evaluate(&[&restricted], open, "{}"), ["opens the peer"]);
        assert!(evaluate(&[open], &restricted, "{}").is_empty());
    }

    #[test]
    fn a_replacement_is_found_in_the_spec_or_in_the_plan() {
        assert_eq!(evaluate(&[""], "incarnation = 2\n", "{}"), ["replaces member n1"]);
        let plan = r#"{"steps": [{"action": {"kind": "remove-member", "node": "n1"}}]}"#;
        assert_eq!(evaluate(&[""], "", plan), ["replaces member n1"]);
    }

    #[test]
    fn an_edited_old_copy_is_older_but_a_second_change_of_one_key_is_not() {
        let revisions = ["", "[log]\nkeep = 6\n"];
        for older in ["", "# a comment\n", "zone = \"a\"\n"] {
            assert_eq!(evaluate(&revisions, older, "{}"), ["applies a spec"], "{older}");
        }
        for newer in ["[log]\nkeep = 6\n", "[log]\nkeep = 7\n", "zone = \"a\"\n[log]\nkeep = 6\n"] {
            assert!(evaluate(&revisions, newer, "{}").is_empty(), "{newer}");
        }
    }
}
