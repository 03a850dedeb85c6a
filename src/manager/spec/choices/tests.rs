//! Every choice is refused while it is open, and its migration changes no node.

use super::*;
use crate::{Lineage, launch, parse};

const FILES: &str =
    "[tls]\nmode = 'files'\ncert-file = 'c'\nkey-file = 'k'\ntrusted-ca-file = 'ca'\n";
const AUTH: &str = "[auth]\nenabled = true\nuser = 'root'\npassword-file = 'p'\n";

fn load(tables: &str, node: &str) -> Loaded {
    let host = if node.contains("host") { "" } else { "host = '127.0.0.1'" };
    let text = format!("[cluster]\nname = 'c'\n{tables}\n[[node]]\nname = 'n'\n{host}\n{node}\n");
    parse("/c/cluster.toml".as_ref(), &text).unwrap()
}

fn open_choices(loaded: &Loaded) -> Vec<Choice> {
    open(loaded).into_iter().map(|(choice, _)| choice).collect()
}

/// A spec that leaves only this choice open.
fn leaving_open(choice: Choice) -> Loaded {
    match choice {
        Choice::Tls => load("", "host = 'db.example'"),
        Choice::PeerPort => load("[tls]\nmode = 'managed'\nrenew = true", ""),
        Choice::Revocation => load("[tls]\nmode = 'managed'\nrestrict-peers = true", ""),
        Choice::Gateway => load(&format!("{AUTH}{FILES}restrict-peers = false"), "binary = '/e'"),
        Choice::ApiV2 => load(AUTH, "binary = '/e'\nflags.enable-v2 = true"),
        Choice::Backups => load("", "data-dir = 'data/backups/n'"),
        Choice::Encryption => load("[backup]\nto = 's3://b'", ""),
        Choice::LossLimit => load("[recovery]\nmode = 'auto'", ""),
    }
}

#[test]
fn an_open_choice_is_refused_with_the_line_that_the_migration_writes() {
    for choice in Choice::ALL {
        let stored = leaving_open(choice);
        assert_eq!(open_choices(&stored), [choice]);
        let errors = check(&stored, None).unwrap_err().diagnostics;
        assert_eq!(Vec::from_iter(errors.iter().map(|it| it.code)), [Code::OpenChoice]);

        let migrated = write_out(&stored).unwrap();
        check(&migrated, None).unwrap();
        let line = errors[0].remedy.rsplit('`').nth(1).unwrap();
        assert!(migrated.text.lines().any(|it| it == line), "{line}: {}", migrated.text);
        let (before, after) = (&stored.spec, &migrated.spec);
        let backups =
            |spec: &ClusterSpec| spec.backup.clone().map(|it| (it.to, it.stores, it.keep));
        assert_eq!((backups(before), &before.recovery), (backups(after), &after.recovery));
        let start = |spec: &ClusterSpec| {
            let lineage = Lineage::first(spec, uuid::Uuid::nil());
            let mut found = launch(spec, &spec.nodes[0], &lineage, "/m".as_ref());
            // The flag is on by default.
            found.environment.retain(|name, on| !name.contains("GATEWAY") || on != "true");
            found
        };
        assert_eq!(start(before), start(after), "{choice:?}");
    }
}

#[test]
fn an_edit_may_leave_open_only_what_the_applied_spec_does() {
    for applied in Choice::ALL {
        for edited in Choice::ALL {
            let result = check(&leaving_open(edited), Some(&leaving_open(applied)));
            assert_eq!(result.is_ok(), applied == edited, "{applied:?} {edited:?}");
        }
    }
}

#[test]
fn a_protected_spec_has_no_open_choice() {
    for (tables, node) in [
        ("", ""),
        ("", "host = 'localhost'"),
        ("", "host = '::1'"),
        ("[tls]\nmode = 'managed'\nrenew = true\nrestrict-peers = true", "host = 'db.example'"),
        (&format!("{FILES}peer-trusted-ca-file = 'peers'"), ""),
        (FILES, "flags.peer-cert-allowed-cn = 'peer'"),
        ("[backup]\nto = 's3://b'\nkey-file = 'k'", ""),
    ] {
        assert_eq!(open_choices(&load(tables, node)), [], "{tables} {node}");
    }
    assert_eq!(open_choices(&load(FILES, "")), [Choice::PeerPort]);
    let wildcard = load("", "listen-client-urls = 'http://0.0.0.0:2379'");
    assert_eq!(open_choices(&wildcard), [Choice::Tls]);
}

#[test]
fn a_new_ca_gets_the_protections_that_the_spec_does_not_decline() {
    let spec = protect_tls(&load("[tls]\nmode = 'managed'", "")).unwrap().spec;
    assert!(spec.renewal.is_some() && !spec.nodes[0].admits_clients_as_peers());
    let spec = protect_tls(&load("[tls]\nmode = 'managed'\nrenew = false", "")).unwrap().spec;
    assert!(spec.renewal.is_none() && !spec.nodes[0].admits_clients_as_peers());
}

#[test]
fn the_migration_accepts_inline_and_dotted_tables() {
    let text = "cluster.name = 'c'\nrecovery = { mode = 'auto' }\nbackup.to = 's3://b'\n\
        node = [{ name = 'n', host = 'db.example' }]\n";
    let stored = parse("/c.toml".as_ref(), text).unwrap();
    assert_eq!(open_choices(&stored).len(), 3);
    check(&write_out(&stored).unwrap(), None).unwrap();
}
