//! Property: for any configuration, the preview lists every flag that a restart would change.

use base::flags::Kind;
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    tests::{MANAGER, around, node, secured},
    *,
};
use crate::{command_line, load::parse};

const VERSIONS: &[&str] = &["3.3.15", "3.4.23", "3.5.37", "3.6.18", "3.7.5"];
const OPTIONAL_TLS: &[&str] =
    &["client-cert-auth", PEER_CERT_AUTH, "trusted-ca-file", "peer-trusted-ca-file"];

fn setting() -> impl Strategy<Value = (&'static Flag, &'static str)> {
    let is_free = |flag: &&Flag| !SETTLED.contains(&flag.name) && flag.name != ETCD_VERSION;
    let all = flags::settings().filter(is_free).flat_map(|flag| {
        let values: &[&str] = match flag.kind {
            Kind::Bool => &["true", "false"],
            Kind::Integer { .. } => &["10", "5000"],
            Kind::Duration | Kind::Retention => &["7s"],
            Kind::Text | Kind::Path | Kind::List => &["/other"],
            Kind::OneOf(words) => words,
            Kind::Urls | Kind::Members => &[],
        };
        values.iter().map(move |value| (flag, *value))
    });
    select(all.collect::<Vec<_>>())
}

fn cluster() -> impl Strategy<Value = Vec<ListedNode>> {
    let member = (vec(select(OPTIONAL_TLS), 0..3), vec(setting(), 0..5));
    (select(VERSIONS), any::<bool>(), vec(member, 1..3)).prop_map(|(version, has_tls, members)| {
        let members = (1..4).zip(members).map(|(number, (omitted, settings))| {
            let mut listed = if has_tls { secured(number, "a") } else { node(number, &[]) };
            let found = &mut listed.found;
            version.clone_into(&mut found.version);
            found.flags.retain(|name, _| !omitted.contains(&name.as_str()));
            for (flag, value) in settings {
                if found.has(flag) {
                    found.flags.insert(flag.name.to_owned(), value.to_owned());
                }
            }
            listed
        });
        members.collect()
    })
}

/// The flags whose values differ between the process and the command line of its next start.
fn changed(found: &FoundNode, spec: &ClusterSpec, node: &NodeSpec) -> BTreeSet<String> {
    let lineage = Lineage::first(spec, Uuid::nil()).sealed();
    let line = command_line(spec, node, &lineage, MANAGER.as_ref(), None);
    let next: BTreeMap<&str, &str> =
        line.iter().filter_map(|it| it.strip_prefix("--")?.split_once('=')).collect();
    let differs = |flag: &&Flag| {
        let default = flag.default_of(&found.version);
        let before = found.flags.get(flag.name).map_or(default, String::as_str);
        !flag.is_same(before, next.get(flag.name).copied().unwrap_or(default))
    };
    let read =
        flags::settings().filter(|it| found.has(it) && !it.name.starts_with("initial-cluster"));
    read.filter(differs).map(|flag| flag.name.to_owned()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn the_preview_lists_exactly_the_flags_that_change(nodes in cluster()) {
        let around = Surroundings { trusted: Some("/ca.pem".into()), ..around() };
        let text = describe(&nodes, &around).unwrap();
        let loaded = parse("/c/cluster.toml".as_ref(), &text);
        prop_assume!(loaded.is_ok(), "the adoption is refused");
        let spec = loaded.unwrap().spec;
        for (ListedNode { found, .. }, node) in nodes.iter().zip(&spec.nodes) {
            let differing = differences(&[found], &spec, MANAGER.as_ref());
            let lines = differing.iter().map(|it| it.1.to_string()).chain(found.unavoidable_changes(node));
            let shown: BTreeSet<_> = lines.map(|it| it.split(' ').next().unwrap().to_owned()).collect();
            prop_assert_eq!(shown, changed(found, &spec, node), "{}", text);
        }
    }
}
