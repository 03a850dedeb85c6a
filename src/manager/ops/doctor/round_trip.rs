//! Compares etcd's heartbeat and election settings with the round trips between hosts. Pure.

use std::collections::BTreeMap;

use agent::doctor::{Check, Finding, HostDiagnosis};
use spec::{ClusterSpec, ELECTION_MS, ELECTION_MS_MAX, HEARTBEAT_MS};

/// etcd needs an election timeout of at least this many round trips.
const ELECTION_ROUND_TRIPS: u64 = 10;
/// Recommended heartbeat intervals are multiples of this.
const STEP_MS: u64 = 50;

/// Returns nothing if no round trip between two hosts was measured.
pub(super) fn evaluate(spec: &ClusterSpec, hosts: &[(&str, &HostDiagnosis)]) -> Option<Finding> {
    let mut pairs = BTreeMap::new();
    for &(from, found) in hosts.iter().filter(|(host, _)| !host.is_empty()) {
        for probe in &found.probes {
            let to = probe.endpoint.host.as_str();
            let Some(ms) = probe.round_trip_ms.filter(|_| from != to) else { continue };
            // Load only ever adds time, so the faster direction is the more accurate.
            let shortest = pairs.entry((from.min(to), from.max(to))).or_insert(ms);
            *shortest = ms.min(*shortest);
        }
    }
    let (pair, ms) = pairs.into_iter().max_by_key(|(_, ms)| *ms)?;
    Some(finding(spec, pair, ms))
}

fn finding(spec: &ClusterSpec, (from, to): (&str, &str), ms: u64) -> Finding {
    let lowest = |flag: &str, default: u64| {
        let values = spec.nodes.iter().map(|node| node.flags.get(flag)?.parse::<u64>().ok());
        values.map(|value| value.unwrap_or(default)).min().unwrap_or(default)
    };
    let heartbeat = lowest("heartbeat-interval", HEARTBEAT_MS);
    let election = lowest("election-timeout", ELECTION_MS);
    let settings =
        format!("a heartbeat of {heartbeat} ms and an election timeout of {election} ms");
    let measured = format!("the longest measured round trip, {ms} ms between {from} and {to}");
    if heartbeat >= ms / 2 && election / ELECTION_ROUND_TRIPS >= ms {
        return Finding::passed(Check::Settings, format!("{settings} suffice for {measured}"));
    }
    // The margin keeps the next measurement from asking for more.
    let heartbeat = ms
        .saturating_add(ms / 10)
        .clamp(HEARTBEAT_MS, ELECTION_MS_MAX / ELECTION_ROUND_TRIPS)
        .next_multiple_of(STEP_MS);
    let election = election.max(heartbeat * ELECTION_ROUND_TRIPS);
    let remedy = format!(
        "set `heartbeat-interval = {heartbeat}` and `election-timeout = {election}` under [defaults.flags], remove any values of single nodes, and run `etcd-manager apply`"
    );
    Finding::warning(Check::Settings, format!("{settings} do not suit {measured}"), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remedy(flags: &str, ms: u64) -> Option<String> {
        let node = "[cluster]\nname = 'c'\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'";
        let loaded = spec::parse("/c.toml".as_ref(), &format!("{node}\n[defaults.flags]\n{flags}"));
        finding(&loaded.unwrap().spec, ("a", "b"), ms).remedy
    }

    #[test]
    fn the_recommended_settings_are_valid_and_clear_the_warning() {
        assert_eq!(remedy("", 100), None);
        for (flags, ms) in [("", 101), ("", 250), ("", 3000), ("heartbeat-interval = 20", 80)] {
            let advice = remedy(flags, ms).unwrap();
            let parts: Vec<&str> = advice.split('`').collect();
            assert_eq!(remedy(&[parts[1], parts[3]].join("\n"), ms + ms / 20), None, "{advice}");
        }
    }
}
