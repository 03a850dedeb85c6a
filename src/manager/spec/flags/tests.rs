//! Tests of old and new flag names in a spec.

use std::path::Path;

use base::versions::Program;
use uuid::Uuid;

use crate::{
    cluster::ClusterSpec,
    diagnostic::{Code, SpecErrors},
    launch::launch,
    lineage::Lineage,
    load::parse_draft,
};

fn draft(defaults: &str, own: &str) -> Result<ClusterSpec, SpecErrors> {
    let text = format!(
        "[cluster]\nname = \"c\"\n[defaults.flags]\n{defaults}\n[[node]]\nname = \"n1\"\n\
         host = \"127.0.0.1\"\nbinary = \"/usr/bin/etcd\"\n[node.flags]\n{own}\n"
    );
    parse_draft(Path::new("/c.toml"), &text).map(|loaded| loaded.spec)
}

fn digest(spec: &ClusterSpec) -> String {
    launch(spec, &spec.nodes[0], &Lineage::first(spec, Uuid::nil()), Path::new("/m")).digest()
}

#[test]
fn renaming_a_flag_needs_no_restart() {
    for (old, new) in [
        ("experimental-corrupt-check-time = '24h'", "corrupt-check-time = '1d'"),
        (
            "experimental-initial-corrupt-check = false",
            "feature-gates = ['InitialCorruptCheck=false']",
        ),
        ("log-outputs = 'stdout'", "log-output = 'stdout'"),
    ] {
        let (old, new) = (draft(old, "").unwrap(), draft("", new).unwrap());
        assert_eq!(digest(&old), digest(&new));
        assert_ne!(digest(&old), digest(&draft("", "").unwrap()));
    }
    draft("v2-deprecation = 'write-only-skip-check'", "").unwrap();
}

#[test]
fn a_node_overrides_a_default_of_another_name() {
    let spec = draft("memory-mlock = true", "experimental-memory-mlock = false").unwrap();
    assert_eq!(spec.nodes[0].flags["experimental-memory-mlock"], "false");
    assert!(!spec.nodes[0].flags.contains_key("memory-mlock"));
}

#[test]
fn invalid_uses_of_new_names_are_errors() {
    for (flags, code) in [
        ("memory-mlock = true\nexperimental-memory-mlock = false", Code::KeysConflict),
        (
            "feature-gates = 'LeaseCheckpoint=true'\nexperimental-enable-lease-checkpoint = false",
            Code::KeysConflict,
        ),
        ("feature-gates = 'Nope=true'", Code::FlagValue),
        ("max-learners = 'two'", Code::FlagValue),
        ("discovery-endpoints = 'a:1'", Code::ReservedFlag),
        ("ca-file = '/ca.pem'", Code::ReservedFlag),
    ] {
        let found = draft(flags, "").unwrap_err().diagnostics;
        assert_eq!(found.iter().map(|it| it.code).collect::<Vec<_>>(), [code], "{flags}");
    }
    assert!(draft("memory-mlock = true\nexperimental-memory-mlock = true", "").is_ok());
}

#[test]
fn an_ignored_setting_is_an_error_unless_earlier_builds_accepted_it() {
    for (version, flags, expected) in [
        ("3.3.15", "", None),
        ("3.3.15", "pre-vote = true", Some(("pre-vote", false))),
        ("3.4.23", "experimental-memory-mlock = true", Some(("experimental-memory-mlock", false))),
        ("3.4.23", "memory-mlock = true", Some(("memory-mlock", true))),
        ("3.4.23", "feature-gates = 'CompactHashCheck=true'", Some(("feature-gates", true))),
        ("3.5.37", "feature-gates = 'CompactHashCheck=true'", None),
        ("3.6.18", "feature-gates = 'PriorityRequest=true'", Some(("feature-gates", true))),
        ("3.7.5", "experimental-memory-mlock = true", None),
        ("3.7.5", "enable-v2 = true", Some(("enable-v2", false))),
    ] {
        let spec = draft(flags, "").unwrap();
        let found = spec.nodes[0].ignored_settings(Program::parse(version, false).unwrap());
        let found: Vec<_> = found.iter().map(|it| (it.key.as_str(), it.is_error)).collect();
        assert_eq!(found, Vec::from_iter(expected), "{version} {flags}");
    }
}
