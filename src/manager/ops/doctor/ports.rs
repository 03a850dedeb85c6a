//! Combines the connection attempts of all hosts, so that each closed port is reported once. Pure.

use std::collections::BTreeMap;

use agent::doctor::{Check, Connection, Endpoint, Finding, HostDiagnosis};

/// The way in which ports of one host fail.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Symptom<'a> {
    /// These hosts cannot connect, although the port is open or its state is unknown.
    Blocked { from: Vec<&'a str> },
    /// Every host that gets an answer is refused.
    Closed,
    /// Like `Closed`, for a node that was never started.
    Unused,
    /// Like `Closed`, for a node that a drain keeps stopped.
    Drained,
    /// Something listens on the port of a node that was never started.
    Taken,
}

/// `is_applied`: whether the nodes are expected to listen, except for the `drained` ones.
pub(super) fn evaluate(
    hosts: &[(&str, &HostDiagnosis)],
    is_applied: bool,
    drained: &[String],
) -> Vec<Finding> {
    let mut attempts: BTreeMap<&Endpoint, Vec<(&str, &Connection)>> = BTreeMap::new();
    for (host, diagnosis) in hosts {
        for probe in &diagnosis.probes {
            attempts.entry(&probe.endpoint).or_default().push((host, &probe.connection));
        }
    }
    let mut groups: BTreeMap<(&str, Symptom<'_>), (Vec<String>, &str)> = BTreeMap::new();
    let mut open = 0;
    for (endpoint, attempts) in &attempts {
        let symptoms = symptoms(attempts, is_applied || endpoint.node.is_none());
        open += usize::from(symptoms.is_empty());
        let reason = attempts.iter().find_map(|(_, connection)| match connection {
            Connection::Failed(reason) => Some(reason.as_str()),
            _ => None,
        });
        let owner = endpoint.node.as_ref().map_or_default(|node| format!("{node} "));
        let is_drained = endpoint.node.as_ref().is_some_and(|node| drained.contains(node));
        for symptom in symptoms {
            let symptom =
                if is_drained && symptom == Symptom::Closed { Symptom::Drained } else { symptom };
            let group = groups.entry((&endpoint.host, symptom)).or_default();
            group.0.push(format!("{} ({owner}{})", endpoint.address, endpoint.purpose));
            group.1 = reason.unwrap_or("connection refused");
        }
    }
    let mut findings: Vec<Finding> = groups
        .iter()
        .map(|((host, symptom), (ports, reason))| {
            finding(symptom, &ports.join(", "), reason).on(host)
        })
        .collect();
    if open > 0 {
        let text = format!("{open} of {} ports are open to every checked host", attempts.len());
        findings.push(Finding::passed(Check::Ports, text));
    }
    findings
}

fn symptoms<'a>(attempts: &[(&'a str, &Connection)], is_expected: bool) -> Vec<Symptom<'a>> {
    let has = |desired: Connection| attempts.iter().any(|(_, connection)| **connection == desired);
    let is_open = has(Connection::Open);
    let blocked = attempts.iter().filter(|(_, connection)| match connection {
        Connection::Open => false,
        Connection::Refused => is_open,
        Connection::Failed(_) => true,
    });
    let from: Vec<&str> = blocked.map(|(host, _)| *host).collect();
    let listener = match (is_open, has(Connection::Refused), is_expected) {
        (true, _, false) => Some(Symptom::Taken),
        (false, true, true) => Some(Symptom::Closed),
        (false, true, false) => Some(Symptom::Unused),
        _ => None,
    };
    listener.into_iter().chain((!from.is_empty()).then_some(Symptom::Blocked { from })).collect()
}

fn finding(symptom: &Symptom<'_>, ports: &str, reason: &str) -> Finding {
    match symptom {
        Symptom::Blocked { from } => {
            let from = if from == &[""] { "this machine".to_owned() } else { from.join(", ") };
            Finding::problem(
                Check::Ports,
                format!("{from} cannot connect to {ports}: {reason}"),
                "check that the host is up, that its name resolves, and that no firewall blocks these ports",
            )
        }
        Symptom::Closed => Finding::problem(
            Check::Ports,
            format!("connections to {ports} are refused"),
            "start the agent or node. If it runs, check its listen addresses and the firewall",
        ),
        Symptom::Unused => Finding::not_checked(
            Check::Ports,
            format!("nothing listens on {ports} yet, so a rejecting firewall cannot be ruled out"),
            "run `doctor` again after `etcd-manager apply`",
        ),
        Symptom::Drained => Finding::not_checked(
            Check::Ports,
            format!("nothing listens on {ports}, because the host is drained"),
            "run `doctor` again after the drain",
        ),
        Symptom::Taken => Finding::problem(
            Check::Ports,
            format!("a process that the agents do not manage listens on {ports}"),
            "stop it or choose other ports. If it is this cluster, run `etcd-manager adopt`",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_firewall_is_distinguished_from_a_missing_listener() {
        let (open, refused) = (&Connection::Open, &Connection::Refused);
        let lost = &Connection::Failed("timed out".to_owned());
        let blocked = || Symptom::Blocked { from: vec!["b"] };
        for (a, b, is_expected, expected) in [
            (open, open, true, vec![]),
            (open, refused, true, vec![blocked()]),
            (open, lost, true, vec![blocked()]),
            (refused, refused, true, vec![Symptom::Closed]),
            (refused, refused, false, vec![Symptom::Unused]),
            (refused, lost, false, vec![Symptom::Unused, blocked()]),
            (open, open, false, vec![Symptom::Taken]),
        ] {
            assert_eq!(symptoms(&[("a", a), ("b", b)], is_expected), expected);
        }
    }

    #[test]
    fn a_drained_node_is_not_expected_to_listen() {
        let endpoint =
            serde_json::json!({ "host": "h", "node": "n2", "purpose": "peer", "address": "h:1" });
        let probes = serde_json::json!([{ "endpoint": endpoint, "connection": "refused" }]);
        let host = HostDiagnosis {
            probes: serde_json::from_value(probes).unwrap(),
            ..HostDiagnosis::default()
        };
        let text =
            |drained: &str| evaluate(&[("h", &host)], true, &[drained.to_owned()]).remove(0).text;
        assert!(text("n2").ends_with("is drained") && text("n1").ends_with("are refused"));
    }
}
