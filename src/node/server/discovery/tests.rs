//! Tests the conversion of SRV records to members. tests/it/node/discovery.rs covers real servers.

use std::collections::BTreeMap;

use super::srv::{DiscoveredMembers, Target};

fn target(host: &str, port: u16, address: Option<&str>) -> Target {
    Target { host: host.to_owned(), port, address: address.map(|text| text.parse().unwrap()) }
}

#[test]
fn a_record_that_resolves_to_the_advertised_address_is_this_member() {
    let own =
        BTreeMap::from([("10.0.0.2:2380".parse().unwrap(), "http://10.0.0.2:2380".to_owned())]);
    let targets = [
        target("a.example.com", 2380, Some("10.0.0.1:2380")),
        target("b.example.com", 2380, Some("10.0.0.2:2380")),
        target("gone.example.com", 2380, None),
        target("2001:db8::1", 2380, Some("[2001:db8::1]:2380")),
    ];
    let mut found = DiscoveredMembers::default();
    found.take("http", &targets, &own, "m1");
    let expected = [
        "0=http://a.example.com:2380",
        "m1=http://b.example.com:2380",
        "1=http://[2001:db8::1]:2380",
    ];
    assert_eq!(found.pairs, expected);
    assert_eq!(found.mismatches.len(), 1, "{:?}", found.mismatches);
}

#[test]
fn a_record_of_the_other_scheme_is_not_this_member() {
    let own =
        BTreeMap::from([("10.0.0.2:2380".parse().unwrap(), "http://10.0.0.2:2380".to_owned())]);
    let mut found = DiscoveredMembers::default();
    found.take("https", &[target("b.example.com", 2380, Some("10.0.0.2:2380"))], &own, "m1");
    assert!(found.pairs.is_empty());
    assert!(found.mismatches[0].contains("scheme mismatch"), "{:?}", found.mismatches);
}
