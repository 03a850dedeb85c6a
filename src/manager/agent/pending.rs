//! Classifies the difference between the current spec and the last one that was fully applied. Pure.

use control::ControlState;
use spec::{ClusterSpec, NodeSpec};

/// Whether that difference leaves every member, its addresses, its data and its program as they are.
/// A repair can then start nodes with their previous settings. False if the applied spec is no longer
/// on record.
pub(crate) fn changes_only_settings(state: &ControlState, spec: &ClusterSpec) -> bool {
    if !state.has_pending_spec() {
        return true;
    }
    let applied = state.earlier_specs.iter().find(|it| it.revision == state.reached_revision);
    let applied = applied.and_then(|applied| spec::parse(&spec.source, &applied.text).ok());
    applied.is_some_and(|applied| has_same_members(&applied.spec, spec))
}

fn has_same_members(applied: &ClusterSpec, spec: &ClusterSpec) -> bool {
    let without_settings = |node: &NodeSpec| NodeSpec {
        flags: [].into(),
        flag_keys: [].into(),
        environment: [].into(),
        extra_names: [].into(),
        zone: None,
        leader: spec::LeaderPreference::Any,
        ..node.clone()
    };
    (&applied.user, applied.etcd_version) == (&spec.user, spec.etcd_version)
        && applied.nodes.iter().map(without_settings).eq(spec.nodes.iter().map(without_settings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flags_variables_and_placement_count_as_settings() {
        let parse = |more: &str| {
            let text = format!(
                "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n{more}"
            );
            spec::parse("/srv/cluster.toml".as_ref(), &text).unwrap().spec
        };
        assert!(has_same_members(&parse(""), &parse("[defaults.flags]\nmax-txn-ops = 256")));
        assert!(has_same_members(&parse(""), &parse("zone = 'a'\nleader = 'avoid'")));
        for change in [
            "binary = \"/opt/etcd\"",
            "peer-port = 2480",
            "data-dir = \"/srv/other\"",
            "[[node]]\nname = \"n2\"\nhost = \"127.0.0.2\"",
        ] {
            assert!(!has_same_members(&parse(""), &parse(change)), "{change}");
        }
    }
}
