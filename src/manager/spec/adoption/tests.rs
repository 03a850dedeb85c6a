//! Tests of generating a spec from running processes.

use golden::assert_golden;

use super::*;
use crate::load::parse;

pub(super) const MANAGER: &str = "/usr/bin/etcd-manager";

pub(super) fn node(number: u8, more: &[(&str, &str)]) -> ListedNode {
    let host = format!("10.0.34.{number}");
    let urls = format!("http://{host}:2379,http://127.0.0.1:2379");
    let flags = [
        ("name", format!("etcd_conf{number}")),
        ("data-dir", "/data/etcd_data/etcd_conf".to_owned()),
        ("initial-advertise-peer-urls", format!("http://{host}:2380")),
        ("listen-peer-urls", format!("http://{host}:2380")),
        ("listen-client-urls", urls),
        ("advertise-client-urls", format!("http://{host}:2379")),
        ("initial-cluster-token", "etcd-cluster-conf".to_owned()),
        ("initial-cluster-state", "new".to_owned()),
    ];
    let flags = flags.map(|(name, value)| (name.to_owned(), value)).into_iter();
    let more = more.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let found = FoundNode {
        name: format!("etcd_conf{number}"),
        binary: "/usr/local/bin/etcd".into(),
        version: "3.4.23".to_owned(),
        user: None,
        data_dir: "/data/etcd_data/etcd_conf".into(),
        wal_dir: None,
        flags: flags.chain(more).collect(),
        environment: [("GOGC".to_owned(), "50".to_owned())].into(),
    };
    ListedNode { peer_urls: vec![format!("http://{host}:2380")], host, found }
}

pub(super) fn around() -> Surroundings {
    let name = "etcd-cluster-conf".to_owned();
    Surroundings { name, agent_port: AGENT_PORT, ..Surroundings::default() }
}

fn spec_of(nodes: &[ListedNode], around: &Surroundings) -> ClusterSpec {
    let text = describe(nodes, around).unwrap();
    parse("/etc/etcd-manager/cluster.toml".as_ref(), &text)
        .unwrap_or_else(|error| panic!("{text}{error}"))
        .spec
}

#[test]
fn the_version_that_etcd_node_was_started_with_becomes_the_key() {
    let node = |number, version: &str, flags: &[(&str, &str)]| {
        let mut node = node(number, flags);
        node.found.version = version.to_owned();
        node
    };
    let selects = node(1, "3.7.1", &[("etcd-version", "3.7")]);
    let nodes = [selects.clone(), node(2, "3.7.5", &[])];
    let mut spec = spec_of(&nodes, &around());
    assert_eq!(spec.etcd_version, Some(base::versions::NodeVersion::V3_7));
    assert_eq!(changes(&nodes, &spec).len(), 0);
    spec.etcd_version = Some(base::versions::NodeVersion::V3_6);
    assert_eq!(changes(&nodes, &spec).len(), 2);
    assert!(describe(&[selects, node(2, "3.6.18", &[])], &around()).is_err());
}

/// The differences that would make a later apply restart nodes.
fn changes(nodes: &[ListedNode], spec: &ClusterSpec) -> Vec<String> {
    let nodes: Vec<&FoundNode> = nodes.iter().map(|node| &node.found).collect();
    let changes = differences(&nodes, spec, MANAGER.as_ref());
    changes.into_iter().map(|(node, change)| format!("{node}: {change}")).collect()
}

#[test]
fn a_generated_spec_matches_the_processes() {
    let nodes = [node(1, &[]), node(2, &[("snapshot-count", "5000")]), node(3, &[])];
    let text =
        describe(&nodes, &Surroundings { dir: Some("/var/lib/etcd-manager".into()), ..around() });
    assert_golden("adoption/expect/three.toml", &text.unwrap());
    let spec = spec_of(&nodes, &around());
    assert_eq!(spec.nodes[1].flags["snapshot-count"], "5000");
    assert_eq!(spec.nodes[0].flags["snapshot-count"], "100000");
    assert_eq!(spec.nodes[0].flags["auto-compaction-retention"], "0", "no revision is dropped");
    assert_eq!(changes(&nodes, &spec), [""; 0]);
}

#[test]
fn edits_of_a_generated_spec_are_reasons_to_restart() {
    let nodes = [node(1, &[("max-wals", "7"), ("debug-not-a-flag", "1")])];
    let text = describe(&[node(1, &[])], &around()).unwrap();
    let text = text.replace("pre-vote = \"false\"", "pre-vote = \"true\"");
    let spec = parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
    assert_eq!(
        changes(&nodes, &spec),
        ["etcd_conf1: max-wals 7 -> unset", "etcd_conf1: pre-vote false -> true"]
    );
}

/// A node that uses TLS for clients and peers.
pub(super) fn secured(number: u8, dir: &str) -> ListedNode {
    let mut node = node(number, &[("client-cert-auth", "true"), ("peer-client-cert-auth", "true")]);
    for (flag, file) in
        [("cert-file", "server.crt"), ("key-file", "server.key"), ("trusted-ca-file", "ca.crt")]
    {
        let file = format!("/pki/{dir}/{file}");
        node.found.flags.insert(format!("peer-{flag}"), file.clone());
        node.found.flags.insert(flag.to_owned(), file);
    }
    for value in node.found.flags.values_mut().chain(&mut node.peer_urls) {
        *value = value.replace("http://", "https://");
    }
    node
}

#[test]
fn certificate_paths_fit_one_template_or_are_set_per_node() {
    let nodes = [secured(1, "etcd_conf1"), secured(2, "etcd_conf2")];
    let spec = spec_of(&nodes, &around());
    assert_eq!(spec.nodes[1].flags["peer-key-file"], "/pki/etcd_conf2/server.key");
    assert_eq!(changes(&nodes, &spec), [""; 0]);
    let nodes = [secured(1, "a"), secured(2, "b")];
    let spec = spec_of(&nodes, &around());
    assert_eq!(spec.nodes[1].flags["cert-file"], "/pki/b/server.crt");
    assert_eq!(changes(&nodes, &spec), [""; 0]);
    let mut silent = secured(1, "a");
    silent.found.flags.remove("client-cert-auth");
    let spec = spec_of(&[silent.clone()], &around());
    let has = |flag| spec.nodes[0].flags.contains_key(flag);
    assert!(has("trusted-ca-file") && !has("client-cert-auth"));
    assert_eq!(changes(&[silent], &spec), [""; 0]);
    let mut nameless = secured(1, "a");
    nameless.found.flags.remove("trusted-ca-file");
    assert!(describe(&[nameless], &around()).unwrap_err().contains("--trusted-ca-file"));
}

#[test]
fn peer_auto_tls_differs_from_a_spec_with_client_tls() {
    let automatic = |mut node: ListedNode| {
        node.found.flags.retain(|flag, _| !flag.starts_with("peer-"));
        node.found.flags.insert("peer-auto-tls".to_owned(), "true".to_owned());
        [node]
    };
    let nodes = automatic(secured(1, "a"));
    let changes_alongside_clients = changes(&nodes, &spec_of(&nodes, &around()));
    let reported = "etcd_conf1: peer-auto-tls true -> unset".to_owned();
    assert!(changes_alongside_clients.contains(&reported), "{changes_alongside_clients:?}");
    let nodes = automatic(node(1, &[]));
    assert_eq!(changes(&nodes, &spec_of(&nodes, &around())), [""; 0]);
}

#[test]
fn a_nodes_tls_files_override_the_shared_ones_and_must_be_complete() {
    let read = |tls: &str, second: &str| {
        let text = format!(
            "[cluster]\nname = 'c'\n[tls]\n{tls}\n\
             [[node]]\nname = 'a'\nhost = '10.0.0.1'\ncert-file = 'a.pem'\nkey-file = 'a.key'\n\
             [[node]]\nname = 'b'\nhost = '10.0.0.2'\n{second}\n"
        );
        let loaded = parse("/c/cluster.toml".as_ref(), &text);
        loaded.map(|loaded| loaded.spec.nodes).map_err(|errors| errors.to_string())
    };
    let files = "mode = 'files'\ntrusted-ca-file = 'ca.pem'\n";
    let shared = format!("{files}cert-file = '{{node}}-shared.pem'\nkey-file = 'shared.key'");
    let nodes = read(&shared, "").unwrap();
    assert_eq!(nodes[0].flags["peer-cert-file"], "/c/a.pem");
    assert_eq!(nodes[1].flags["peer-cert-file"], "/c/b-shared.pem");
    assert!(read(files, "key-file = 'k'").unwrap_err().contains("the node has no `cert-file`"));
    assert!(read(&shared, "peer-key-file = 'k'").unwrap_err().contains("must be set together"));
    for mode in ["mode = 'off'", "mode = 'managed'"] {
        assert!(read(mode, "").unwrap_err().contains("requires [tls] mode"), "{mode}");
    }
}

#[test]
fn an_advertised_wildcard_becomes_an_address_that_the_process_serves() {
    for (listen, desired) in [
        ("http://0.0.0.0:2379", "http://10.0.34.1:2379"),
        ("http://127.0.0.1:2379,http://10.0.34.1:2379", "http://10.0.34.1:2379"),
        ("http://10.9.9.9:2379", "http://10.9.9.9:2379"),
    ] {
        let nodes =
            [node(1, &[("listen-client-urls", listen), (ADVERTISED, "http://0.0.0.0:2379")])];
        let spec = spec_of(&nodes, &around());
        assert_eq!(spec.nodes[0].advertise_client_urls, [desired]);
        assert_eq!(changes(&nodes, &spec), [""; 0]);
    }
}

#[test]
fn a_generated_spec_matches_each_version_and_uses_its_spelling() {
    let check = [("experimental-corrupt-check-time", "1m")];
    for (version, present, absent) in [
        ("3.3.15", "experimental-corrupt-check-time", "logger"),
        ("3.5.37", "experimental-corrupt-check-time", "feature-gates"),
        ("3.6.18", "\ncorrupt-check-time", "experimental"),
        ("3.7.5", "feature-gates = \"InitialCorruptCheck=false\"", "experimental"),
    ] {
        let mut nodes = [node(1, &check)];
        version.clone_into(&mut nodes[0].found.version);
        let text = describe(&nodes, &around()).unwrap();
        assert!(text.contains(present) && !text.contains(absent), "{text}");
        assert_eq!(changes(&nodes, &spec_of(&nodes, &around())), [""; 0], "{version}");
    }
}

#[test]
fn any_token_gives_a_valid_name() {
    let name = |token: &str, suffix| {
        node(1, &[("initial-cluster-token", token)]).found.cluster_name(suffix)
    };
    assert_eq!(name("pg cluster 1", ""), "pg-cluster-1");
    assert_eq!(name("_k8s_etcd", "-2383"), "k8s_etcd-2383");
    assert_eq!(name("集群", ""), "etcd");
    assert_eq!(name(&"x".repeat(99), "-2383").len(), 63);
}

#[test]
fn a_spec_has_one_user() {
    let mut other = node(2, &[]);
    other.found.user = Some("etcd".to_owned());
    let refused = describe(&[node(1, &[]), other], &around()).unwrap_err();
    assert!(refused.contains("etcd_conf1 as the agent's user, etcd_conf2 as etcd"), "{refused}");
}

#[test]
fn the_variable_for_an_unsupported_cpu_reaches_the_restarted_node() {
    let mut listed = node(15, &[]);
    listed.found.environment.insert(crate::UNSUPPORTED_ARCH.to_owned(), "arm64".to_owned());
    let spec = spec_of(std::slice::from_ref(&listed), &around());
    assert_eq!(differences(&[&listed.found], &spec, MANAGER.as_ref()), []);
    let desired =
        launch(&spec, &spec.nodes[0], &Lineage::first(&spec, Uuid::nil()), MANAGER.as_ref());
    let started = listed.found.program().translate_environment(&desired.environment);
    assert_eq!(started[crate::UNSUPPORTED_ARCH], "arm64");
}
