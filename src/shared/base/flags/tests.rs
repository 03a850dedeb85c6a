//! Tests that the flag table is consistent and that values are parsed as in Go.

use std::{collections::BTreeSet, time::Duration};

use super::*;

#[test]
fn defaults_are_valid_and_names_are_unique() {
    let mut names = BTreeSet::new();
    for flag in settings() {
        assert!(names.insert(flag.name), "{} stands twice", flag.name);
        assert!(!IGNORED.contains(&flag.name), "{}", flag.name);
        assert_eq!(flag.validate(flag.default), Ok(()), "{}", flag.name);
        assert!(!flag.help.is_empty() && !flag.help.ends_with('.'), "{}", flag.name);
    }
    for alias in ALIASES {
        assert!(names.insert(alias.name), "{} stands twice", alias.name);
        assert_eq!(setting(alias.name).map(|flag| flag.name), Some(alias.canonical));
    }
    assert!(GATES.iter().filter_map(|gate| gate.flag).all(|name| find(name).is_some()));
    for (version, count) in [("3.5.21", 112), ("3.6.14", 138), ("3.7.1", 113)] {
        let program = Program::parse(version, false).unwrap();
        assert_eq!(names.iter().filter_map(|name| program.flag(name)).count(), count, "{version}");
    }
    assert!(ALL.iter().all(|flag| Program::OURS.flag(flag.name) == Some(flag)));
}

#[test]
fn etcd_node_accepts_the_names_of_3_5_to_3_7_and_its_own() {
    let stock = ["3.5.21", "3.6.14", "3.7.1"].map(|it| Program::parse(it, false).unwrap());
    for name in settings().map(|flag| flag.name).chain(ALIASES.iter().map(|alias| alias.name)) {
        let own =
            setting(name).filter(|_| ["etcd-version", "member-list-requires-auth"].contains(&name));
        let expected = stock.iter().find_map(|it| it.flag(name)).or(own);
        for version in crate::versions::NodeVersion::ALL {
            assert_eq!(Program::OURS.following(version).flag(name), expected, "{name}");
        }
    }
}

fn parsed(line: &str) -> Given {
    read_arguments(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap().given
}

fn gated(line: &str) -> Result<Given, SettingsError> {
    let mut given = parsed(line);
    given.apply_gates().map(|()| given)
}

#[test]
fn a_gate_or_flag_overrides_its_group() {
    let line = "--feature-gates=AllAlpha=true,LeaseCheckpoint=false --feature-gates=AllBeta=false \
                --experimental-compact-hash-check-enabled=false";
    let given = gated(line).unwrap();
    let on: Vec<&str> = GATES.iter().filter(|gate| given.gate(gate)).map(|it| it.name).collect();
    let expected = "AllAlpha InitialCorruptCheck LeaseCheckpointPersist PriorityRequest \
                    SetMemberLocalAddr StopGRPCServiceOnDefrag";
    assert_eq!(on.join(" "), expected);
    assert!(given.switch("experimental-initial-corrupt-check"));
}

#[test]
fn two_names_of_a_flag_must_have_one_value() {
    assert!(gated("--corrupt-check-time=1m --experimental-corrupt-check-time=60s").is_ok());
    assert!(gated("--corrupt-check-time=1m --corrupt-check-time=2m").is_ok());
    for line in [
        "--corrupt-check-time=1m --experimental-corrupt-check-time=2m",
        "--feature-gates=InitialCorruptCheck=false --experimental-initial-corrupt-check",
    ] {
        assert!(matches!(gated(line), Err(SettingsError::Conflict { .. })), "{line}");
    }
}

#[test]
fn a_file_has_v3_discovery_in_nested_keys() {
    let text = "discovery-config:\n  token: t\n  client:\n    endpoints: [a:1, b:2]\n    \
                dial-timeout: 3000000000\n    auth: {username: u, odd: 1}\n";
    let (given, notes) = read_file(text).unwrap();
    assert_eq!((given.text("discovery-token"), given.text("discovery-user")), ("t", "u"));
    assert_eq!(given.list("discovery-endpoints"), ["a:1", "b:2"]);
    assert_eq!(given.duration("discovery-dial-timeout"), Duration::from_secs(3));
    assert!(notes.len() == 1 && notes[0].contains("discovery-config.client.auth.odd"), "{notes:?}");
}

#[test]
fn sections_come_in_the_order_of_the_help() {
    assert!(ALL.is_sorted_by_key(|flag| flag.section));
}

#[test]
fn a_misspelt_flag_finds_the_known_one() {
    assert_eq!(nearest("--snapshot-cuont"), Some("snapshot-count"));
    assert_eq!(nearest("initial_cluster"), Some("initial-cluster"));
    assert_eq!(nearest("colourful"), None);
    assert_eq!(find("data-dir").unwrap().environment_name(), "ETCD_DATA_DIR");
    assert_eq!(find("nope"), None);
}

#[test]
fn durations_are_read_as_go_reads_them() {
    let good = [
        ("0", 0),
        ("100ms", 100_000_000),
        ("1h30m", 5_400_000_000_000),
        ("1.5s", 1_500_000_000),
        (".5s", 500_000_000),
        ("2h0m0s", 7_200_000_000_000),
        ("1\u{b5}s", 1000),
    ];
    for (text, nanos) in good {
        assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
    }
    for text in ["", "5", "s", ".s", "1.2.3s", "-1s", "1 s", "1d", "300000h00", "9999999999h"] {
        assert!(parse_duration(text).is_err(), "{text}");
    }
}

#[test]
fn numbers_keep_their_bounds() {
    assert_eq!(parse_integer("0x10", 0, 100), Ok(16));
    assert_eq!(parse_integer("-5", -5, 0), Ok(-5));
    for text in
        ["", "-", "1.5", "abc", "0x", "101", "-1", "99999999999999999999999999999999999999999"]
    {
        assert!(parse_integer(text, 0, 100).is_err(), "{text}");
    }
    assert!(find("max-concurrent-streams").unwrap().validate("4294967296").is_err());
    assert!(find("quota-backend-bytes").unwrap().validate("-1").is_ok());
    assert!(find("snapshot-count").unwrap().validate("-1").is_err());
}

#[test]
fn urls_need_a_scheme_and_a_port_and_nothing_more() {
    let urls = find("listen-client-urls").unwrap();
    for good in ["http://127.0.0.1:2379", "https://a:1,http://[::1]:2", "unix://sock", ""] {
        assert_eq!(urls.validate(good), Ok(()), "{good}");
    }
    for bad in [
        "127.0.0.1:2379",
        "http://a",
        "http://a:1/",
        "http://a:x",
        "ftp://a:1",
        "http://::1:5",
        "http://a:1,",
        "http://a b:1",
    ] {
        assert!(urls.validate(bad).is_err(), "{bad}");
    }
}

#[test]
fn an_initial_cluster_is_pairs_of_name_and_url() {
    assert_eq!(
        parse_members(",a=http://h:1,b=http://h:2,,a=http://h:3,").unwrap(),
        [("a", "http://h:1"), ("b", "http://h:2"), ("a", "http://h:3")]
    );
    for bad in ["a", "=http://h:1", "a=h:1", "a=http://h:1, ", ",,"] {
        assert!(parse_members(bad).is_err(), "{bad}");
    }
}

#[test]
fn enumerations_and_booleans_must_match_exactly() {
    let state = find("initial-cluster-state").unwrap();
    assert_eq!(state.validate("existing"), Ok(()));
    assert_eq!(state.validate("old").unwrap_err().to_string(), "must be one of new, existing");
    assert!(find("pre-vote").unwrap().validate("yes").is_err());
    assert!(find("pre-vote").unwrap().validate("T").is_ok());
    assert_eq!(parse_retention("5"), Ok(Ok(5)));
    assert_eq!(parse_retention("10m"), Ok(Err(Duration::from_secs(600))));
}
