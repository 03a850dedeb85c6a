//! Tests of `[allow]` against specs and start requests.

use std::os::unix::fs::symlink;

use base::flags::{ALL, Kind};
use tempfile::TempDir;

use super::*;
use crate::{Binary, Lineage, launch::launch, parse};

/// A host that allows data in `root/srv` and files in `root/pki`, with its agent in `root/agent`.
struct Host {
    root: TempDir,
    allow: Allow,
}

impl Host {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        for dir in ["srv", "pki", "agent", "else"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        let at = |name: &str| root.path().join(name);
        let allow = Allow {
            binaries: vec!["/usr/bin/etcd".into()],
            data_roots: Some(vec![at("srv")]),
            users: Some(vec!["etcd".to_owned()]),
            environment: Some(vec!["PATH".to_owned()]),
            files: Some(vec![at("pki")]),
            own: vec![at("agent"), at("pki/agent-key.pem")],
            ..Allow::default()
        };
        Self { root, allow }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.at(name).display().to_string()
    }

    /// A spec that it allows.
    fn spec(&self) -> (ClusterSpec, NodeSpec) {
        let text = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";
        let mut spec = parse(Path::new("/etc/cluster.toml"), text).unwrap().spec;
        spec.user = Some("etcd".to_owned());
        spec.log.dir = self.at("srv/log");
        spec.nodes[0].data_dir = self.at("srv/n1");
        let node = spec.nodes[0].clone();
        (spec, node)
    }

    /// Checks a modified node both as a spec and as a start request, and asserts that the results
    /// agree.
    fn check(&self, change: impl Fn(&mut ClusterSpec, &mut NodeSpec)) -> Result<(), String> {
        let (mut spec, mut node) = self.spec();
        change(&mut spec, &mut node);
        spec.nodes[0] = node.clone();
        let by_spec = self.allow.permits(&spec, &node);
        let manager = Path::new("/usr/bin/etcd-manager");
        let lineage = Lineage::first(&spec, uuid::Uuid::nil());
        let started = launch(&spec, &node, &lineage, manager);
        let (paths, log) = (DataPaths::of(&node), spec.log.dir.join("n1.log"));
        let in_tree = Binary::InTree.resolve(manager);
        let by_order = self.allow.permits_start(&started, &paths, &log, &in_tree, &node.host);
        assert_eq!(by_spec.is_ok(), by_order.is_ok(), "{by_spec:?} {by_order:?}");
        by_order
    }

    fn check_flag(&self, flag: &str, value: &str) -> Result<(), String> {
        self.check(|_, node| drop(node.flags.insert(flag.to_owned(), value.to_owned())))
    }
}

#[test]
fn a_spec_may_only_choose_among_what_the_host_allows() {
    let host = Host::new();
    assert_eq!(host.check(|_, _| {}), Ok(()));
    assert_eq!(host.check(|_, node| node.binary = Binary::Path("/usr/bin/etcd".into())), Ok(()));
    let refused = host.check(|_, node| node.binary = Binary::Path("/tmp/etcd".into())).unwrap_err();
    assert!(refused.contains("/tmp/etcd is not among the `binaries`"), "{refused}");
    let alongside = host.text("srvx/n1");
    let refused = host.check(|_, node| node.data_dir = alongside.clone().into()).unwrap_err();
    assert!(refused.contains("data-roots"), "{refused}");
    assert!(host.check(|_, node| node.wal_dir = Some("/var/w".into())).is_err());
    assert!(host.check(|spec, _| spec.log.dir = "/var/log".into()).is_err());
}

#[test]
fn variables_are_harmless_or_named_where_the_host_has_a_list() {
    let mut host = Host::new();
    let check = |host: &Host, name: &str| {
        let set = |_: &mut ClusterSpec, node: &mut NodeSpec| {
            node.environment.insert(name.to_owned(), "x".to_owned());
        };
        host.check(set).is_ok()
    };
    for (name, allowed) in [
        ("GOGC", true),
        ("EM_STORE_FORMAT", true),
        ("PATH", true),
        ("HTTP_PROXY", false),
        ("LD_PRELOAD", false),
    ] {
        assert_eq!(check(&host, name), allowed, "{name}");
    }
    host.allow.environment = None;
    assert!(check(&host, "HTTP_PROXY") && check(&host, "LD_PRELOAD"), "not limited");
}

#[test]
fn outputs_of_the_log_are_streams_or_plain_paths_below_the_roots() {
    let host = Host::new();
    for good in ["stderr", "default", "stdout,systemd/journal", &host.text("srv/n1.log")] {
        assert_eq!(host.check_flag("log-outputs", good), Ok(()), "{good}");
    }
    for bad in [
        "/etc/cron.d/x".to_owned(),
        format!("stderr,{}", host.text("else/x")),
        format!("file://{}", host.text("srv/x")),
        format!("rotate:{}", host.text("srv/x")),
        host.text("srv/%2e%2e/else/x"),
        host.text("srv/../else/x"),
        "x.log".to_owned(),
    ] {
        assert!(host.check_flag("log-outputs", &bad).is_err(), "{bad}");
    }
}

#[test]
fn links_are_checked_by_their_targets() {
    let host = Host::new();
    symlink(host.at("else"), host.at("srv/out")).unwrap();
    symlink(host.at("srv/in"), host.at("in")).unwrap();
    symlink(host.at("nowhere"), host.at("srv/dangling")).unwrap();
    fs::create_dir_all(host.at("srv/in")).unwrap();
    for dir in ["srv/out", "srv/out/n1", "srv/dangling", "srv/dangling/n1"] {
        let refused = host.check(|_, node| node.data_dir = host.at(dir)).unwrap_err();
        assert!(refused.contains(&host.text(dir)), "{refused}");
        assert!(host.check(|_, node| node.wal_dir = Some(host.at(dir))).is_err());
    }
    let refused = host.check(|_, node| node.data_dir = host.at("srv/out/n1")).unwrap_err();
    assert!(refused.contains(&format!("which resolves to {}", host.text("else/n1"))), "{refused}");
    assert_eq!(host.check(|_, node| node.data_dir = host.at("in/n1")), Ok(()));
}

#[test]
fn a_directory_replaced_by_a_link_is_not_archived() {
    let host = Host::new();
    let dir = host.at("srv/n1");
    fs::create_dir_all(&dir).unwrap();
    assert_eq!(host.allow.permits_archive(&dir, "h"), Ok(()));
    fs::remove_dir(&dir).unwrap();
    symlink(host.at("else"), &dir).unwrap();
    assert!(host.allow.permits_archive(&dir, "h").unwrap_err().contains("data-roots"));
    symlink(host.at("else"), host.at("srv/archive")).unwrap();
    let refused = host.allow.permits_archive(&host.at("srv/n2"), "h").unwrap_err();
    assert!(refused.contains("it is a symbolic link"), "{refused}");
}

#[test]
fn reads_are_limited_and_the_agents_paths_are_reserved() {
    let host = Host::new();
    assert_eq!(host.check_flag("client-crl-file", &host.text("pki/crl.pem")), Ok(()));
    assert!(host.check_flag("client-crl-file", "/etc/shadow").is_err());
    let jwt = |key: String| format!("jwt,pub-key={key},sign-method=RS256");
    assert_eq!(host.check_flag("auth-token", &jwt(host.text("pki/jwt.pem"))), Ok(()));
    assert!(host.check_flag("auth-token", &jwt("/root/key".to_owned())).is_err());
    let refused = host.check_flag("cert-file", &host.text("pki/agent-key.pem")).unwrap_err();
    assert!(refused.contains("reserved for the agent"), "{refused}");
    let mut open = Host::new();
    open.allow.data_roots = None;
    open.allow.files = None;
    assert_eq!(open.check_flag("client-crl-file", "/etc/crl.pem"), Ok(()), "not limited");
    for own in ["agent", "agent/control"] {
        assert!(open.check(|_, node| node.data_dir = open.at(own)).is_err(), "{own}");
        assert!(open.check_flag("log-outputs", &open.text(own)).is_err(), "{own}");
    }
    let whole = open.root.path().to_owned();
    let refused = open.check(|_, node| node.data_dir = whole.clone()).unwrap_err();
    assert!(refused.contains("contains"), "{refused}");
}

#[test]
fn unix_sockets_are_not_listened_on() {
    let host = Host::new();
    assert!(host.check_flag("listen-metrics-urls", "unix://etc:1").is_err());
    assert_eq!(host.check_flag("listen-metrics-urls", "http://127.0.0.1:2"), Ok(()));
}

#[test]
fn a_node_runs_as_a_user_of_the_hosts_list() {
    let (root, other) = (Uid::from_raw(0), Uid::from_raw(12345));
    let check = |users: Option<&[&str]>, desired: Option<&str>, agent: Uid| {
        let users = users.map(|users| users.iter().map(|&user| user.to_owned()).collect());
        Allow { users, ..Allow::default() }.check_user(desired, agent, "h").is_ok()
    };
    for (users, desired, agent, allowed) in [
        (None, None, root, true),
        (None, Some("root"), root, true),
        (None, Some("nobody"), root, true),
        (None, None, other, true),
        (None, Some("root"), other, true),
        (Some(&["root"][..]), None, root, true),
        (Some(&["root"][..]), Some("root"), root, true),
        (Some(&["etcd"][..]), None, root, false),
        (Some(&["etcd"][..]), Some("nobody"), root, false),
        (Some(&["etcd"][..]), Some("etcd"), root, true),
        (Some(&["12345"][..]), None, other, true),
    ] {
        assert_eq!(check(users, desired, agent), allowed, "{users:?} {desired:?} {agent}");
    }
}

#[test]
fn a_hook_is_run_only_if_it_is_allowed() {
    let mut allow = Allow::default();
    assert!(allow.permits_hook(Path::new("/h/b"), "h1").unwrap_err().contains("h1"));
    allow.hooks = vec!["/h".into()];
    assert_eq!(allow.permits_hook(Path::new("/h/b"), "h1"), Ok(()));
    assert!(allow.permits_hook(Path::new("/hx/b"), "h1").is_err());
}

/// Fails if a new path flag is added to the flag table but not to `required`.
#[test]
fn every_path_flag_is_checked() {
    for flag in ALL {
        let evaluated = required::DIRS.contains(&flag.name)
            || required::READ.contains(&flag.name)
            || required::LISTEN.contains(&flag.name)
            || [required::OUTPUTS, required::TOKEN].contains(&flag.name);
        let listens = matches!(flag.kind, Kind::Urls) && flag.name.starts_with("listen");
        let names = matches!(flag.kind, Kind::Path) || listens;
        assert!(evaluated || !names, "{}", flag.name);
    }
}

#[test]
fn archive_directories_must_be_under_data_roots() {
    let host = Host::new();
    let check = |dir: &str| host.allow.permits_archive_dir(&host.at(dir), "h1");
    check("srv/archive").unwrap();
    check("srv/deep/archive").unwrap();
    for (dir, why) in [
        ("srv", "is not named"),
        ("srv/archive/..", "is not named"),
        ("else/archive", "data-roots"),
        ("srv/../else/archive", "without `..`"),
        ("agent/archive", "reserved for the agent"),
    ] {
        let said = check(dir).unwrap_err();
        assert!(said.contains(why), "{dir}: {said}");
    }
    fs::create_dir_all(host.at("else/archive")).unwrap();
    symlink(host.at("srv"), host.at("srv/x")).unwrap();
    fs::create_dir_all(host.at("srv/l")).unwrap();
    symlink(host.at("srv/x"), host.at("srv/l/archive")).unwrap();
    assert!(check("srv/l/archive").unwrap_err().contains("is a symbolic link"));
}

#[test]
fn an_omitted_key_does_not_let_a_later_spec_regain_root() {
    let host = Host::new();
    let (applied, node) = host.spec();
    let omitted = Allow::default();
    assert_eq!(omitted.permits_change(Some(&applied), &applied, &node), Ok(()));
    let changes: [fn(&mut ClusterSpec, &mut NodeSpec); 5] = [
        |spec, _| spec.backup.as_mut().unwrap().to.push("/etc/cron.d".into()),
        |spec, _| spec.user = Some("root".to_owned()),
        |_, node| node.data_dir = "/etc/cron.d/etcd".into(),
        |_, node| drop(node.environment.insert("LD_PRELOAD".to_owned(), "/x".to_owned())),
        |_, node| drop(node.flags.insert("key-file".to_owned(), "/etc/shadow".to_owned())),
    ];
    for change in changes {
        let (mut spec, mut node) = host.spec();
        change(&mut spec, &mut node);
        assert!(omitted.permits_change(Some(&applied), &spec, &node).is_err(), "{node:?}");
        assert_eq!(omitted.permits_change(None, &spec, &node), Ok(()));
    }
    assert_eq!(host.allow.after(Some(&applied)), host.allow);
    assert_eq!(omitted.after(Some(&ClusterSpec { user: None, ..applied })), omitted);
}
