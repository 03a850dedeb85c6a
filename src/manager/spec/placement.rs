//! Leader preference, and the zones and hosts that the quorum depends on. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    address::Host,
    cluster::{ClusterSpec, LeaderPreference},
    diagnostic::{Code, Report},
    raw::Section,
};

pub(crate) const LEADER: &str = "leader";

impl LeaderPreference {
    pub(crate) fn read(node: &Section, report: &mut Report<'_>) -> Self {
        let Some(given) = node.text(LEADER) else { return Self::Any };
        match given.value {
            "avoid" => Self::Avoid,
            "any" => Self::Any,
            "prefer" => Self::Prefer,
            other => {
                let reason = format!("unknown leader preference {other:?}");
                let remedy = "use `prefer`, `any` or `avoid`";
                report.error(Code::OutOfRange, &given.span, reason, remedy);
                Self::Any
            }
        }
    }
}

/// The location of a voter.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    pub node: &'a str,
    pub host: &'a str,
    pub zone: Option<&'a str>,
}

impl Placement<'_> {
    /// All loopback addresses are one machine.
    fn machine(&self) -> Option<String> {
        Host::parse(self.host).map(|host| host.machine())
    }
}

/// A zone or host whose loss ends the quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeakPoint {
    /// `zone` or `host`.
    pub kind: String,
    pub name: String,
    /// The voters that would be lost.
    pub nodes: Vec<String>,
    /// The same as a sentence.
    pub text: String,
}

/// The weak points of a cluster with `voters` voters, of which `available` count towards the quorum.
/// A host is omitted if it is the only one, or if it has the same voters as a listed zone.
#[must_use]
pub fn weak_points(available: &[Placement<'_>], voters: usize) -> Vec<WeakPoint> {
    let mut found: Vec<WeakPoint> = Vec::new();
    let mut check = |kind: &str, name: &str, is_lost: &dyn Fn(&Placement<'_>) -> bool| {
        let nodes: Vec<String> =
            available.iter().filter(|it| is_lost(it)).map(|it| it.node.to_owned()).collect();
        let left = available.len() - nodes.len();
        if left <= voters / 2 && found.iter().all(|it| it.nodes != nodes) {
            let text = format!(
                "losing {kind} {name} ({}) would end the quorum, leaving {left} of {voters} voters",
                nodes.join(", ")
            );
            found.push(WeakPoint { kind: kind.to_owned(), name: name.to_owned(), nodes, text });
        }
    };
    for zone in available.iter().filter_map(|it| it.zone) {
        check("zone", zone, &|it| it.zone == Some(zone));
    }
    if available.iter().map(Placement::machine).collect::<BTreeSet<_>>().len() > 1 {
        for voter in available {
            check("host", voter.host, &|it| it.host == voter.host);
        }
    }
    found
}

impl ClusterSpec {
    /// The weak points once every node is a healthy voter.
    #[must_use]
    pub fn weak_points(&self) -> Vec<WeakPoint> {
        let voters = self.nodes.iter().map(|node| Placement {
            node: &node.name,
            host: &node.host,
            zone: node.zone.as_deref(),
        });
        weak_points(&voters.collect::<Vec<_>>(), self.nodes.len())
    }

    /// The weak points as sentences, and the likely typing errors that could hide one.
    #[must_use]
    pub fn placement_notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self.weak_points().into_iter().map(|it| it.text).collect();
        let zones: BTreeSet<&str> = self.nodes.iter().filter_map(|it| it.zone.as_deref()).collect();
        for (at, zone) in zones.iter().enumerate() {
            if let Some(other) =
                zones.iter().skip(at + 1).find(|it| it.trim().eq_ignore_ascii_case(zone.trim()))
            {
                notes.push(format!(
                    "{zone:?} and {other:?} count as different zones; check their spelling"
                ));
            }
        }
        for node in self.nodes.iter().filter(|it| it.zone.is_none() && !zones.is_empty()) {
            notes.push(format!(
                "{} has no `zone`, so it is assumed to survive the loss of any zone",
                node.name
            ));
        }
        notes
    }

    /// A member that has left the spec is avoided.
    #[must_use]
    pub fn leader_preference(&self, node: &str) -> LeaderPreference {
        self.node(node).map_or(LeaderPreference::Avoid, |node| node.leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word of `layout` is a voter, as `HOST` or `HOST/ZONE`.
    fn weak(layout: &str, voters: usize) -> String {
        let placed = layout.split(' ').zip(["n1", "n2", "n3", "n4", "n5"]).map(|(word, node)| {
            let mut parts = word.split('/');
            Placement { node, host: parts.next().unwrap(), zone: parts.next() }
        });
        let found = weak_points(&placed.collect::<Vec<_>>(), voters);
        found.iter().map(|it| format!("{} {}", it.kind, it.name)).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn zones_and_hosts_are_weak_if_no_majority_remains() {
        for (layout, voters, expected) in [
            ("h1/a h2/b h3/c", 3, ""),
            ("h1 h2 h3", 3, ""),
            ("h1/a h2/a h3", 3, "zone a"),
            ("h1/a h2/a h3/b h4/b", 4, "zone a, zone b"),
            ("h1/a h2/a h3/b h4/b h5/c", 5, ""),
            ("h1/a h2/a h3/b h5/c", 5, "zone a"),
            ("h1 h1 h2", 3, "host h1"),
            ("h1/a h1/a h2/b", 3, "zone a"),
            ("h1/a h1/a h2/a", 3, "zone a, host h1"),
            ("h1 h1 h1", 3, ""),
            ("127.0.0.1 127.0.0.1 127.0.0.2", 3, ""),
        ] {
            assert_eq!(weak(layout, voters), expected, "{layout}");
        }
    }

    #[test]
    fn the_leader_key_is_validated_and_needs_recent_agents() {
        let parse = |value: &str| {
            let node = "[cluster]\nname = 'c'\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'";
            crate::parse("/c.toml".as_ref(), &format!("{node}\nleader = '{value}'"))
        };
        assert_eq!(parse("avoid").unwrap().spec.nodes[0].leader, LeaderPreference::Avoid);
        assert_eq!(parse("any").unwrap().spec.nodes[0].leader, LeaderPreference::Any);
        assert!(parse("never").unwrap_err().to_string().contains("`prefer`, `any` or `avoid`"));
    }

    fn with_keys(keys: [&str; 3]) -> ClusterSpec {
        let mut text = "[cluster]\nname = 'c'\n".to_owned();
        text.extend(keys.iter().zip(1..).map(|(keys, n)| format!("[[node]]\nname = 'n{n}'\nhost = '127.0.0.{n}'\nclient-port = {n}2379\npeer-port = {n}2380\n{keys}\n")));
        crate::parse("/c.toml".as_ref(), &text).unwrap().spec
    }

    #[test]
    fn misspelt_and_forgotten_zones_are_noted() {
        let notes = |second| with_keys(["zone = 'a'", second, "zone = 'c'"]).placement_notes();
        assert!(notes("zone = 'A'")[0].contains("check their spelling"));
        assert!(notes("")[0].starts_with("n2 has no `zone`"));
        assert!(notes("zone = 'b'").is_empty() && with_keys([""; 3]).placement_notes().is_empty());
    }
}
