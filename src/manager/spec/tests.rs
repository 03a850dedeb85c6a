//! Tests of valid specs, snapshots of the diagnostics for invalid ones, arbitrary input, and node
//! launch settings.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use golden::assert_golden;
use proptest::prelude::*;

use super::*;
use crate::{diagnostic::Severity, keys::Table, reference::reference};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn bad_specs() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/bad");
    let items = std::fs::read_dir(dir).expect("the directory of bad specs");
    let mut found: Vec<PathBuf> = items.map(|item| item.expect("an item").path()).collect();
    found.retain(|path| path.extension().is_some_and(|ending| ending == "toml"));
    found.sort();
    found
}

fn diagnostics(name: &str, text: &str) -> Vec<Diagnostic> {
    match parse(Path::new(name), text) {
        Ok(loaded) => loaded.warnings,
        Err(errors) => errors.diagnostics,
    }
}

#[test]
fn diagnostics_match_their_snapshots_and_suggest_a_fix() {
    let found = bad_specs();
    assert!(found.len() >= 15, "{found:?}");
    for path in found {
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).expect("a bad spec");
        let found = diagnostics(&name, &text);
        assert!(!found.is_empty(), "{name} has no mistake");
        let shown: Vec<String> = found.iter().map(|error| format!("{error}\n")).collect();
        assert_golden(&format!("tests/bad/{}", name.replace(".toml", ".txt")), &shown.join("\n"));
        for error in &found {
            assert!(!error.remedy.is_empty() && !error.reason.is_empty(), "{name}: {error}");
            let location = format!("{name}:{}:{}", error.line, error.column);
            assert!(error.to_string().contains(&location), "{location}\n{error}");
            assert!(error.to_string().contains(error.code.as_str()), "{error}");
        }
        let fatal = found.iter().any(|error| error.severity == Severity::Error);
        assert_eq!(fatal, parse(Path::new(&name), &text).is_err(), "{name}");
    }
}

#[test]
fn every_code_is_shown_by_some_bad_spec_and_has_its_page() {
    let mut seen: BTreeSet<Code> = bad_specs()
        .iter()
        .flat_map(|path| diagnostics("x", &std::fs::read_to_string(path).expect("a bad spec")))
        .map(|error| error.code)
        .collect();
    let plaintext = "[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = 'db.example'\n";
    let open = choices::check(&parse("/c".as_ref(), plaintext).expect("a good spec"), None);
    seen.extend(open.expect_err("an open choice").diagnostics.iter().map(|error| error.code));
    let unreadable = load(Path::new("/no/such/file")).expect_err("no such file");
    seen.extend(unreadable.diagnostics.iter().map(|error| error.code));
    let all: BTreeSet<Code> = Code::ALL.iter().copied().collect();
    assert_eq!(seen, all);
    for code in all {
        let page = root().join(format!("docs/errors/{code}.md"));
        let text = std::fs::read_to_string(&page).unwrap_or_default();
        assert!(text.starts_with(&format!("# {code}")), "{} is missing", page.display());
    }
}

#[test]
fn an_unreadable_file_is_named_with_the_reason() {
    let dir = tempfile::tempdir().expect("a directory");
    let missing = dir.path().join("cluster.toml");
    let said = load(&missing).expect_err("missing").to_string();
    assert!(said.contains("No such file"), "{said}");
    assert!(said.ends_with("`etcd-manager explain E-SPEC-01`."), "{said}");
    assert!(load(dir.path()).is_err(), "a directory is not a spec");
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    std::fs::write(&missing, [b'[', 0xff]).expect("write");
    let said = load(&missing).expect_err("binary").to_string();
    assert!(said.contains("not UTF-8"), "{said}");
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    std::fs::write(&missing, vec![b'#'; 2 << 20]).expect("write");
    let said = load(&missing).expect_err("huge").to_string();
    assert!(said.contains("larger than"), "{said}");
}

#[test]
fn the_state_dir_of_an_invalid_spec_is_still_found() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("cluster.toml");
    let text = "[cluster]\nname = \"c\"\ndir = \"/srv\"\ntypo = 1\n[[node]]\nname = \"n1\"\nhost = \"h\"\n";
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    std::fs::write(&path, text).expect("write");
    assert!(load(&path).is_err());
    assert_eq!(state_dir(&path).expect("the state dir"), Path::new("/srv/agent"));
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    std::fs::write(&path, format!("{text}[")).expect("write");
    assert!(state_dir(&path).is_err(), "an unparsable file has no known state directory");
}

#[test]
fn the_local_example_has_the_ports_of_etcds_own_example() {
    let loaded = load(&root().join("config/local.toml")).expect("config/local.toml");
    assert_eq!(loaded.warnings, []);
    let ports: Vec<&str> = loaded
        .spec
        .nodes
        .iter()
        .flat_map(|node| &node.listen_client_urls)
        .map(String::as_str)
        .collect();
    assert_eq!(
        ports,
        ["http://127.0.0.1:2379", "http://127.0.0.1:22379", "http://127.0.0.1:32379"]
    );
    let peers: Vec<&str> = loaded
        .spec
        .nodes
        .iter()
        .flat_map(|node| &node.advertise_peer_urls)
        .map(String::as_str)
        .collect();
    assert_eq!(
        peers,
        ["http://127.0.0.1:2380", "http://127.0.0.1:22380", "http://127.0.0.1:32380"]
    );
    assert!(loaded.spec.nodes.iter().all(|node| node.binary == Binary::InTree));
    let data = &loaded.spec.nodes[0].data_dir;
    assert!(data.ends_with(".local/n1") && !data.to_string_lossy().contains(".."), "{data:?}");
}

#[test]
fn the_three_host_example_has_the_expected_settings() {
    let loaded = load(&root().join("config/three-hosts.toml")).expect("config/three-hosts.toml");
    assert_eq!(loaded.warnings, []);
    choices::check(&loaded, None).expect("no open choice");
    let spec = loaded.spec;
    assert_eq!(spec.token, "etcd-cluster-conf");
    let third = spec.node("etcd_conf3").expect("the third");
    assert_eq!(third.listen_peer_urls, ["https://10.0.34.17:2380"]);
    assert_eq!(third.listen_client_urls, ["https://10.0.34.17:2379", "https://127.0.0.1:2379"]);
    assert_eq!(third.advertise_client_urls, ["https://10.0.34.17:2379"]);
    assert_eq!(third.data_dir, Path::new("/data/etcd_data/etcd_conf"));
}

#[test]
fn flags_and_environment_of_a_node_override_the_defaults() {
    let text = r#"
        [cluster]
        name = "c"
        [defaults]
        binary = "bin/etcd"
        client-port = 4001
        flags = { snapshot-count = 5_000, cors = ["a", "b"], pre-vote = false }
        environment = { A = "1", B = "1" }
        [[node]]
        name = "n1"
        host = "db1.example.org"
        binary = "in-tree"
        flags = { snapshot-count = 0x10 }
        environment = { B = "2" }
        [[node]]
        name = "n2"
        host = "::1"
        [[node]]
        name = "n3"
        host = "10.0.0.3"
        listen-peer-urls = ["http://10.0.0.3:7001"]
    "#;
    let spec = parse(Path::new("/etc/c.toml"), text).expect("a good spec").spec;
    let [first, second, third] = &spec.nodes[..] else { panic!("three nodes") };
    assert_eq!(first.flags["snapshot-count"], "16");
    assert_eq!(second.flags["snapshot-count"], "5000");
    assert_eq!((first.flags["cors"].as_str(), first.flags["pre-vote"].as_str()), ("a,b", "false"));
    assert_eq!((first.environment["A"].as_str(), first.environment["B"].as_str()), ("1", "2"));
    assert_eq!(first.binary, Binary::InTree);
    assert_eq!(second.binary, Binary::Path("/etc/bin/etcd".into()));
    assert_eq!(first.listen_client_urls, ["http://0.0.0.0:4001"]);
    assert_eq!(first.advertise_client_urls, ["http://db1.example.org:4001"]);
    assert_eq!(second.listen_client_urls, ["http://[::1]:4001"]);
    assert_eq!(third.advertise_peer_urls, ["http://10.0.0.3:7001"]);
    assert_eq!(first.data_dir, Path::new("/etc/data/n1"));
}

#[test]
fn the_reference_of_all_keys_is_in_the_documentation() {
    let page = root().join("docs/spec.md");
    let text = std::fs::read_to_string(&page).expect("docs/spec.md");
    let (begin, end) = ("<!-- generated: keys -->\n", "<!-- end of generated -->\n");
    let (before, rest) = text.split_once(begin).expect("the start marker");
    let (_, after) = rest.split_once(end).expect("the end marker");
    assert_golden(
        "../../../docs/spec.md",
        &format!("{before}{begin}\n{}\n{end}{after}", reference()),
    );
}

/// A spec that sets each documented default equals one that omits them all.
#[test]
fn the_documented_defaults_are_the_real_ones() {
    let node = "[[node]]\nname = \"n1\"\nhost = \"10.0.0.1\"\n";
    let mut spelled = String::new();
    let mut count = 0;
    for table in Table::ALL.into_iter().filter(|table| *table != Table::Node) {
        spelled += &format!("{}\n", table.header());
        spelled += match table {
            Table::Cluster => "name = \"c\"\n",
            Table::Backup => "to = \"/b\"\n",
            Table::Role | Table::User => "name = 'a'\n",
            _ => "",
        };
        // `lifetime` is valid only with `renew`, which is off by default.
        for key in table.keys().filter(|key| key.name != "lifetime") {
            let Some((literal, _)) =
                key.default.strip_prefix('`').and_then(|rest| rest.split_once('`'))
            else {
                continue;
            };
            if toml::de::DeValue::parse(literal).is_ok() {
                spelled += &format!("{} = {literal}\n", key.name);
                count += 1;
            }
        }
    }
    let bare = format!(
        "[cluster]\nname = \"c\"\n[backup]\nto = \"/b\"\n[[role]]\nname = 'a'\n[[user]]\nname = 'a'\n{node}"
    );
    let bare = parse(Path::new("/etc/c.toml"), &bare);
    let spelled = parse(Path::new("/etc/c.toml"), &(spelled + node)).expect("a good spec");
    let (bare, mut spelled) = (bare.expect("a good spec").spec, spelled.spec);
    // Only this field depends on which tables are present.
    spelled.entry_version = bare.entry_version;
    assert_eq!(bare, spelled);
    assert!(count >= 13, "{count} defaults are literals");
}

#[test]
fn only_keys_that_are_newer_than_the_release_raise_the_entry_version() {
    for (table, version) in [
        ("[auth]", 20),
        ("[backup]\nto = '/b'\nfit-disk = true", 20),
        ("[backup]\nto = '/b'\nenabled = true", 21),
        ("[backup]", 21),
    ] {
        let node = "[[node]]\nname = \"n\"\nhost = \"127.0.0.1\"\n";
        let text = format!("[cluster]\nname = \"c\"\n{table}\n{node}");
        let spec = parse(Path::new("/etc/c.toml"), &text).expect("a good spec").spec;
        assert_eq!(spec.entry_version, version, "{table}");
    }
}

/// Lines from which valid and invalid specs can be assembled.
fn lines() -> impl Strategy<Value = String> {
    let known = prop::sample::select(vec![
        "[cluster]",
        "[defaults]",
        "[[node]]",
        "[node]",
        "[supervise]",
        "[log]",
        "[agent]",
        "[defaults.flags]",
        "[node.flags]",
        "[node.environment]",
        "name = \"c\"",
        "name = \"n1\"",
        "name = 'n2'",
        "host = \"127.0.0.1\"",
        "host = \"h\"",
        "client-port = 1",
        "peer-port = 2",
        "listen-client-urls = [\"http://127.0.0.1:1\"]",
        "listen-peer-urls = \"x\"",
        "data-dir = \"d\"",
        "wal-dir = \"d/w\"",
        "snapshot-count = 1",
        "keep = 3",
        "flags = {}",
        "flags = { pre-vote = 1 }",
        "environment.X = \"1\"",
        "auto-apply = true",
        "dir = \"\"",
        "backoff-min = \"1s\"",
        "user = \"\u{e9}\"",
        "[",
        "]]",
        "= 1",
        "x",
        "\"",
        "'''",
        "#",
        "\r",
    ]);
    prop_oneof![4 => known.prop_map(ToOwned::to_owned), 1 => any::<String>()]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn any_text_parses_or_fails_with_positions(lines in prop::collection::vec(lines(), 0..25)) {
        let text = lines.join("\n");
        let found = diagnostics("any.toml", &text);
        for error in &found {
            prop_assert!(error.line >= 1 && error.line <= text.matches('\n').count() + 1);
            prop_assert!(error.column >= 1);
        }
        if let Err(errors) = parse(Path::new("any.toml"), &text) {
            let fatal = |error: &Diagnostic| error.severity == Severity::Error;
            prop_assert!(errors.diagnostics.iter().any(fatal));
        }
    }

    /// The parsed spec has the values that were written.
    #[test]
    fn valid_values_round_trip(
        name in "[a-z][a-z0-9._-]{0,20}",
        nodes in prop::collection::btree_map("[a-z][a-z0-9]{0,8}", (1..=255_u8, any::<bool>()), 1..8),
        ports in (1_u16..30000, 30000_u16..60000),
        count in 0..1_000_000_u64,
        keep in 0..1000_u32,
        auto in any::<bool>(),
    ) {
        let mut text = format!(
            "[cluster]\nname = \"{name}\"\ndir = \"/srv\"\n[defaults]\nclient-port = {}\npeer-port = {}\n\
             [defaults.flags]\nmax-txn-ops = {count}\n[log]\nkeep = {keep}\n[agent]\nauto-apply = {auto}\n",
            ports.0, ports.1
        );
        for (at, (node, (last, zoned))) in nodes.iter().enumerate() {
            text += &format!("[[node]]\nname = \"{node}-x\"\nhost = \"10.0.{at}.{last}\"\n");
            if *zoned {
                text += "zone = \"z\"\n";
            }
        }
        let loaded = parse(Path::new("/etc/c.toml"), &text);
        let spec = loaded.map_err(|errors| TestCaseError::fail(errors.to_string()))?.spec;
        prop_assert_eq!(&spec.name, &name);
        prop_assert_eq!(&spec.token, &name);
        prop_assert_eq!((spec.log.keep, spec.agent.auto_apply), (keep, auto));
        prop_assert_eq!(spec.nodes.len(), nodes.len());
        for (at, (found, (node, (last, zoned)))) in spec.nodes.iter().zip(&nodes).enumerate() {
            prop_assert_eq!(&found.name, &format!("{node}-x"));
            prop_assert_eq!(&found.host, &format!("10.0.{at}.{last}"));
            prop_assert_eq!(found.zone.is_some(), *zoned);
            let peer = format!("http://10.0.{at}.{last}:{}", ports.1);
            prop_assert_eq!(&found.advertise_peer_urls, &vec![peer]);
            prop_assert_eq!(&found.flags["max-txn-ops"], &count.to_string());
            prop_assert_eq!(&found.data_dir, &PathBuf::from(format!("/srv/{node}-x")));
        }
    }
}

#[test]
fn tls_with_files_becomes_https_urls_and_flags_of_each_node() {
    let text = "
[cluster]
name = \"c\"
[tls]
mode = \"files\"
cert-file = \"pki/{node}.pem\"
key-file = \"pki/{node}-key.pem\"
trusted-ca-file = \"pki/ca.pem\"
peer-cert-file = \"/p.pem\"
peer-key-file = \"/p-key.pem\"
[[node]]
name = \"n1\"
host = \"10.0.0.1\"
flags = { peer-cert-allowed-cn = \"member\" }
";
    let spec = parse(Path::new("/etc/c/cluster.toml"), text).expect("a good spec").spec;
    let node = &spec.nodes[0];
    assert_eq!(node.listen_client_urls, ["https://10.0.0.1:2379", "https://127.0.0.1:2379"]);
    assert_eq!(node.advertise_peer_urls, ["https://10.0.0.1:2380"]);
    for (flag, value) in [
        ("cert-file", "/etc/c/pki/n1.pem"),
        ("key-file", "/etc/c/pki/n1-key.pem"),
        ("trusted-ca-file", "/etc/c/pki/ca.pem"),
        ("client-cert-auth", "true"),
        ("peer-cert-file", "/p.pem"),
        ("peer-key-file", "/p-key.pem"),
        ("peer-trusted-ca-file", "/etc/c/pki/ca.pem"),
        ("peer-client-cert-auth", "true"),
        ("peer-cert-allowed-cn", "member"),
    ] {
        assert_eq!(node.flags.get(flag).map(String::as_str), Some(value), "{flag}");
    }
    let open = text.replace("[[node]]", "client-cert-auth = false\n[[node]]");
    let spec = parse(Path::new("/etc/c/cluster.toml"), &open).expect("a good spec").spec;
    let node = &spec.nodes[0];
    assert!(!node.flags.contains_key("trusted-ca-file"), "etcd would demand certificates");
    assert_eq!(node.environment[tls::MANAGER_TRUSTS], "/etc/c/pki/ca.pem");
}

/// The cluster whose IDs were read from a real etcd.
fn three_hosts() -> ClusterSpec {
    let node = |number| {
        format!("[[node]]\nname = 'etcd_conf{number}'\nhost = '10.0.34.{}'\n", 14 + number)
    };
    let text = "[cluster]\nname = 'conf'\ntoken = 'etcd-cluster-conf'\n[defaults]\nuser = 'root'\n\
        flags.snapshot-count = 10_000\n";
    let text = text.to_owned() + &[1, 2, 3].map(node).concat();
    parse("/cluster.toml".as_ref(), &text).expect("a good spec").spec
}

fn record(spec: &ClusterSpec) -> Lineage {
    Lineage::first(spec, uuid::Uuid::nil())
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn token_members_and_state_come_from_the_record_not_the_spec() {
    let mut spec = three_hosts();
    let lineage = record(&spec).after_abort(&spec).sealed();
    spec.token = "edited".to_owned();
    spec.nodes[0].advertise_peer_urls = vec!["http://10.9.9.9:2380".to_owned()];
    let all = environment(&spec, &spec.nodes[1], &lineage);
    assert_eq!(all["ETCD_INITIAL_CLUSTER_STATE"], "existing");
    assert_eq!(all["ETCD_INITIAL_CLUSTER_TOKEN"], "etcd-cluster-conf-2");
    assert!(!all["ETCD_INITIAL_CLUSTER"].contains("10.9.9.9"));
    assert!(all["ETCD_INITIAL_CLUSTER"].starts_with("etcd_conf1=http://10.0.34.15:2380,"));
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn a_sealed_record_stays_sealed() {
    let spec = three_hosts();
    let sealed = record(&spec).sealed();
    assert_eq!(sealed.sealed().initial_state, InitialState::Existing);
    let abandoned = std::panic::catch_unwind(|| sealed.after_abort(&spec));
    assert!(abandoned.is_err(), "a formed cluster's bootstrap must not be aborted");
}

#[test]
fn a_start_as_existing_instead_of_new_is_no_change() {
    let spec = three_hosts();
    let manager = Path::new("/opt/etcd-manager");
    let first = launch(&spec, &spec.nodes[0], &record(&spec), manager);
    let later = launch(&spec, &spec.nodes[0], &record(&spec).sealed(), manager);
    assert_eq!(first.digest(), later.digest());
    assert!(first.changes(&later).is_empty());
}

#[test]
fn a_changed_flag_is_named_with_both_values() {
    let spec = three_hosts();
    let manager = Path::new("/opt/etcd-manager");
    let mut edited = spec.clone();
    edited.nodes[0].flags.insert("snapshot-count".to_owned(), "50000".to_owned());
    edited.nodes[0].flags.remove("logger");
    edited.nodes[0].environment.insert("GOGC".to_owned(), "50".to_owned());
    edited.user = None;
    let before = launch(&spec, &spec.nodes[0], &record(&spec), manager);
    let after = launch(&edited, &edited.nodes[0], &record(&spec), manager);
    let shown: Vec<String> = before.changes(&after).iter().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        [
            "user root -> unset",
            "logger zap -> unset",
            "snapshot-count 10000 -> 50000",
            "GOGC unset -> 50",
        ]
    );
    assert_ne!(before.digest(), after.digest());
}

/// The digest is stored with each process, so every build must compute the same one.
#[test]
fn the_digest_of_a_launch_never_changes() {
    let launch = Launch {
        binary: "/usr/bin/etcd".into(),
        user: Some("etcd".to_owned()),
        environment: [("ETCD_NAME".to_owned(), "n1".to_owned())].into(),
    };
    assert_eq!(launch.digest(), "800e0941d6c013ebe7dc8f0464afb27792786ac37f0b7f1139039749ea4cc871");
}

/// The expected IDs come from the three-host example, bootstrapped by hand, and from single nodes
/// of etcd 3.4.23 and 3.5.1.
#[test]
fn ids_are_those_that_etcd_gives() {
    let spec = three_hosts();
    let lineage = record(&spec);
    for (name, id) in [
        ("etcd_conf1", 0xaf43_36fe_651e_754e),
        ("etcd_conf2", 0x7ce1_cd4d_2c6d_df70),
        ("etcd_conf3", 0xe620_1654_532e_3b82),
    ] {
        let (_, member) = lineage.bootstrap_member(name).expect("a recorded node");
        assert_eq!(member.get(), id, "{name}: {member}");
    }
    let single = Lineage {
        token: "byhand".to_owned(),
        initial_cluster: vec![("n1".to_owned(), vec!["http://127.0.0.1:42380".to_owned()])],
        ..lineage
    };
    let (cluster, member) = single.bootstrap_member("n1").expect("a recorded node");
    assert_eq!((cluster.get(), member.get()), (0xd231_3214_7ebd_e832, 0xfb03_ee3d_84d0_11b9));
    assert_eq!(single.bootstrap_member("n2"), None);
}
