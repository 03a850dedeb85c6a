//! Tests that command lines yield the right settings, or etcd's error texts.

use std::io::Write;

use super::*;

fn run(arguments: &[&str]) -> Result<(Config, Vec<String>), Refusal> {
    let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
    match load(&arguments, &[])? {
        Command::Run { config, notes } => Ok((*config, notes)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn without_any_flag_a_member_has_etcd_s_defaults() {
    let (config, notes) = run(&[]).unwrap();
    assert_eq!(config.data_dir, Path::new("default.etcd"));
    assert_eq!(config.wal_dir, Path::new("default.etcd/member/wal"));
    assert_eq!(config.cluster.to_string(), "default=http://localhost:2380");
    assert_eq!(config.cluster.verify_advertised("default", &config.settings.peer_urls), Ok(()));
    assert_eq!(config.settings.heartbeat, Duration::from_millis(100));
    assert_eq!(config.settings.election, Duration::from_secs(1));
    assert_eq!(config.settings.request_timeout(), Duration::from_secs(7));
    assert_eq!(config.settings.auto_compaction, AutoCompaction::Off);
    assert_eq!(config.settings.housekeeping.compaction_batch_rows, 1000);
    assert!(config.election.pre_vote && config.sync && !config.before.initial_corrupt_check);
    assert!(notes.is_empty(), "{notes:?}");
}

#[test]
fn only_a_small_quota_shrinks_the_write_buffer() {
    for (quota, bytes) in [(0, 2 << 20), (-1, 2 << 20), (1 << 30, 2 << 20), (16 << 20, 256 << 10)] {
        let (config, _) = run(&[&format!("--quota-backend-bytes={quota}")]).unwrap();
        assert_eq!(config.settings.backend.flush_bytes, bytes, "{quota}");
    }
}

#[test]
fn the_managers_variables_cause_no_warning() {
    let environment = ["ETCD_MANAGER_CONTEXTS", "ETCD_NOPE"].map(|it| (it.into(), "1".into()));
    let Ok(Command::Run { notes, .. }) = load(&[], &environment) else { panic!("refused") };
    assert_eq!(notes, ["unrecognized environment variable ETCD_NOPE=1"]);
}

#[test]
fn the_memory_for_clients_is_a_number_of_mib() {
    let given = |value: &str| match load(&[], &[("EM_CLIENT_MEMORY_MIB".into(), value.into())]) {
        Ok(Command::Run { config, .. }) => Ok(config.client_port.memory_bytes),
        other => Err(format!("{other:?}")),
    };
    assert_eq!(given("512"), Ok(Some(512 << 20)));
    for wrong in ["", "31", "-1", "1GiB"] {
        assert!(given(wrong).unwrap_err().contains("at least 32"), "{wrong}");
    }
}

#[test]
fn a_log_is_rotated_only_if_it_is_one_file_and_the_rules_can_be_read() {
    let (config, notes) = run(&[
        "--enable-log-rotation",
        "--log-outputs=stderr,/tmp/x.log",
        "--log-rotation-config-json={\"maxsize\": 5, \"maxbackups\": 2, \"localtime\": true, \"odd\": 1}",
    ])
    .unwrap();
    let rotation = config.log.rotation.unwrap();
    assert_eq!((rotation.size_max_mib, rotation.backups_max, rotation.compress), (5, 2, false));
    assert!(notes.iter().any(|note| note.starts_with("localtime of")), "{notes:?}");
    for (arguments, text) in [
        (&["--enable-log-rotation"][..], "--log-outputs requires a single file path"),
        (&["--enable-log-rotation", "--log-outputs=/a,/b"], "--log-outputs requires a single"),
        (
            &["--enable-log-rotation", "--log-outputs=/a", "--log-rotation-config-json={"],
            "improperly formatted log rotation config: ",
        ),
        (
            &[
                "--enable-log-rotation",
                "--log-outputs=/a",
                "--log-rotation-config-json={\"maxsize\":\"a\"}",
            ],
            "invalid log rotation config: ",
        ),
    ] {
        let refusal = run(arguments).unwrap_err();
        assert!(refusal.text.starts_with(text) && refusal.exit == 1, "{refusal}");
    }
}

#[test]
fn timeouts_of_peers_below_etcd_s_are_raised_as_etcd_does() {
    let (config, notes) = run(&["--raft-read-timeout=1s", "--raft-write-timeout=7s"]).unwrap();
    let timeouts = config.settings.peer_timeouts;
    assert_eq!(timeouts.read, Duration::from_secs(5));
    assert_eq!(timeouts.write, Duration::from_secs(7));
    assert_eq!(notes, ["raft-read-timeout increased to minimum value: 5s"]);
}

/// Returns a valid value for a flag that differs from its default.
fn another_value(flag: &flags::Flag) -> String {
    match (flag.name, flag.kind) {
        ("initial-cluster", _) => "default=http://localhost:2380".to_owned(),
        ("initial-cluster-token" | "name" | "discovery-srv-name", _) => "other".to_owned(),
        ("auth-token", _) => "simple,".to_owned(),
        (_, flags::Kind::Bool) => (flag.default == "false").to_string(),
        (_, flags::Kind::Integer { min, max }) => {
            let default: i64 = flag.default.parse().unwrap();
            [default + 1, default - 1]
                .into_iter()
                .find(|it| (min..=max).contains(it))
                .unwrap()
                .to_string()
        }
        (_, flags::Kind::Duration) => "11s".to_owned(),
        (_, flags::Kind::Urls) => "http://127.0.0.1:7".to_owned(),
        (_, flags::Kind::Retention) => "3".to_owned(),
        (_, flags::Kind::OneOf(words)) => {
            words.iter().find(|word| **word != flag.default).unwrap().to_string()
        }
        _ => "/tmp/other".to_owned(),
    }
}

#[test]
fn every_flag_means_the_same_on_the_command_line_in_the_environment_and_in_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("settings.yaml").display().to_string();
    let nothing =
        format!("{:?}", run(&["--advertise-client-urls=http://127.0.0.1:7"]).map(|it| it.0));
    let nested = |name: &str| {
        ["cert", "key", "ca-file", "crl", "tls", "allowed", "hostname"]
            .iter()
            .any(|part| name.contains(part))
            || name.starts_with("socket-reuse")
    };
    let mut changed = 0;
    for flag in flags::ALL
        .iter()
        .filter(|flag| !["config-file", "version", "advertise-client-urls"].contains(&flag.name))
    {
        let value = another_value(flag);
        let alongside = "--advertise-client-urls=http://127.0.0.1:7".to_owned();
        let reported = |outcome: Result<Command, Refusal>| match outcome {
            Ok(Command::Run { config, .. }) => format!("{:?}", Ok::<_, Refusal>(*config)),
            other => format!("{other:?}"),
        };
        let flagged = reported(load(&[alongside.clone(), format!("--{}={value}", flag.name)], &[]));
        let variable = (flag.environment_name(), value.clone());
        let by_environment = reported(load(std::slice::from_ref(&alongside), &[variable]));
        assert_eq!(by_environment, flagged, "{}", flag.name);
        changed += usize::from(flagged != nothing);
        if nested(flag.name) {
            continue;
        }
        let yaml = format!("advertise-client-urls: http://127.0.0.1:7\n{}: {value:?}\n", flag.name);
        File::create(&path).unwrap().write_all(yaml.as_bytes()).unwrap();
        let by_file = reported(load(&[format!("--config-file={path}")], &[]));
        assert_eq!(by_file, flagged, "{}", flag.name);
    }
    assert!(changed > 60, "{changed}");
}

#[test]
fn a_name_without_an_initial_cluster_is_a_cluster_of_one() {
    let (config, _) =
        run(&["--name=a", "--initial-advertise-peer-urls=http://h:2,http://h:1"]).unwrap();
    assert_eq!(config.cluster.to_string(), "a=http://h:1,a=http://h:2");
    assert_eq!(config.cluster.verify_advertised("a", &config.settings.peer_urls), Ok(()));
}

#[test]
fn conflicting_settings_are_refused_with_etcds_messages() {
    for (arguments, text) in [
        (
            &["--listen-client-urls=http://127.0.0.1:1"][..],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--heartbeat-interval=500"],
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[500ms]",
        ),
        (
            &["--election-timeout=50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--listen-peer-urls=http://host:1"], "expected IP in URL for binding (http://host:1)"),
        (
            &["--initial-advertise-peer-urls=http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (
            &["--initial-cluster=a=http://h:1", "--discovery=http://h:1/x"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (&["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (
            &["--cors=abc"],
            "invalid value \"abc\" for flag -cors: URL scheme must be http, https, unix, or unixs: abc",
        ),
    ] {
        let refusal = run(arguments).unwrap_err();
        // Errors from Go's flag parser exit with status 2.
        let exit = if text.contains(" for flag -") { 2 } else { 1 };
        assert_eq!((refusal.exit, refusal.text.as_str()), (exit, text), "{arguments:?}");
    }
}

#[test]
fn api_v2_needs_version_3_5_and_no_deprecation() {
    assert!(run(&["--enable-v2", "--etcd-version=3.5"]).is_ok());
    for other in ["--etcd-version=3.6", "--v2-deprecation=write-only"] {
        assert!(run(&["--enable-v2=false", other]).is_ok(), "{other}");
        let refusal = run(&["--enable-v2", other]).unwrap_err();
        assert!(refusal.text.contains("--enable-v2"), "{}", refusal.text);
    }
}

#[test]
fn unsupported_flags_are_refused_and_ignored_flags_are_noted() {
    for (arguments, word) in [
        (&["--proxy=on"][..], "--proxy=on"),
        (&["--experimental-enable-v2v3=/v2"], "--experimental-enable-v2v3=/v2"),
        (&["--listen-metrics-urls=unixs://x"], "unixs://x"),
        (&["--listen-peer-urls=unix://x"], "unix://x"),
    ] {
        let refusal = run(arguments).unwrap_err();
        assert_eq!(refusal.exit, 1, "{arguments:?}");
        assert!(refusal.text.contains(word), "{}", refusal.text);
        assert!(refusal.text.starts_with("not supported by etcd-node: "), "{}", refusal.text);
    }
    let (_, notes) = run(&["--enable-pprof", "--auto-tls=false", "--proxy=off"]).unwrap();
    assert_eq!(notes, ["--enable-pprof has no effect: this program has no Go profiles"]);
}

#[test]
fn retention_counts_hours_or_revisions_as_the_mode_has_it() {
    let mode =
        |arguments: &[&str]| run(arguments).map(|(config, _)| config.settings.auto_compaction);
    let hours = |n: u64| AutoCompaction::Periodic(Duration::from_secs(n * 3600));
    assert_eq!(mode(&["--auto-compaction-retention=2"]), Ok(hours(2)));
    assert_eq!(mode(&["--auto-compaction-retention=1h"]), Ok(hours(1)));
    assert_eq!(
        mode(&["--auto-compaction-retention=500", "--auto-compaction-mode=revision"]),
        Ok(AutoCompaction::Revisions(500))
    );
    assert_eq!(
        mode(&["--auto-compaction-retention=1h", "--auto-compaction-mode=revision"])
            .unwrap_err()
            .exit,
        1
    );
}

#[test]
fn the_initial_cluster_must_list_this_member_under_its_urls() {
    let verify = |initial: &str, name: &str, urls: &[&str]| {
        let flag = format!("--initial-cluster={initial}");
        let urls: Vec<String> = urls.iter().map(|&url| url.to_owned()).collect();
        let cluster = run(&[&flag]).unwrap().0.cluster;
        let verdict = cluster.verify_listed(name);
        let verdict = verdict.and_then(|()| cluster.verify_advertised(name, &urls));
        verdict.map_err(|refusal| refusal.text)
    };
    assert_eq!(verify("a=http://h:1,b=http://h:2", "b", &["http://h:2"]), Ok(()));
    assert_eq!(
        verify("a=http://h:1", "z1", &["http://h:1"]).unwrap_err(),
        "couldn't find local name \"z1\" in the initial cluster configuration"
    );
    assert_eq!(
        verify("a=http://h:1", "a", &["http://h:2"]).unwrap_err(),
        "--initial-cluster has a=http://h:1 but missing from --initial-advertise-peer-urls=http://h:2"
    );
    assert_eq!(
        verify("a=http://h:1", "a", &["http://h:1", "http://h:2"]).unwrap_err(),
        "--initial-advertise-peer-urls has http://h:2 but missing from --initial-cluster=a=http://h:1"
    );
    assert_eq!(
        verify("a=http://h:1,b=http://h:1", "a", &["http://h:1"]).unwrap_err(),
        "initial cluster a=http://h:1,b=http://h:1 has duplicate url"
    );
}

#[test]
fn a_file_replaces_flags_and_environment() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("etcd.yml");
    let file = File::create(&path).unwrap();
    Write::write_all(&mut &file, b"name: from-file\nlisten-client-urls: http://127.0.0.1:7\n")
        .unwrap();
    let environment = [("ETCD_NAME".to_owned(), "from-environment".to_owned())];
    let flag = format!("--config-file={}", path.display());
    let loaded = load(&["--name=from-flag".to_owned(), flag], &environment).unwrap();
    let Command::Run { config, notes } = loaded else { panic!("{loaded:?}") };
    assert_eq!(config.settings.name, "from-file");
    assert_eq!(config.listen.client, ["http://127.0.0.1:7"]);
    assert!(notes[0].contains("will be ignored"), "{notes:?}");
    let by_variable =
        load(&[], &[("ETCD_CONFIG_FILE".to_owned(), path.display().to_string())]).unwrap();
    assert!(
        matches!(by_variable, Command::Run { config, .. } if config.settings.name == "from-file")
    );
    assert_eq!(load(&["--config-file=/nowhere".to_owned()], &[]).unwrap_err().exit, 1);
}

#[test]
fn help_and_version_win_over_settings() {
    let ask = |argument: &str| load(&[argument.to_owned()], &[]).unwrap();
    assert!(matches!(ask("--version"), Command::Version(NodeVersion::V3_5)));
    let selected = [("ETCD_ETCD_VERSION".to_owned(), "3.7".to_owned())];
    let command = load(&["--version".to_owned()], &selected);
    assert!(matches!(command, Ok(Command::Version(NodeVersion::V3_7))));
    assert!(matches!(ask("-h"), Command::Help));
}

#[test]
fn forcing_a_managed_dir_is_refused_and_names_the_way_out() {
    let directory = tempfile::tempdir().unwrap();
    let dir = format!("--data-dir={}", directory.path().display());
    let arguments = ["--force-new-cluster".to_owned(), dir];
    // Covers safety rule R1 (docs/internals/invariants.md).
    assert!(
        matches!(load(&arguments, &[]), Ok(Command::Run { config, .. }) if config.cluster.is_forced)
    );
    let marker = records::Marker::path(directory.path());
    disk::Disk::create_dir_all(&disk::RealDisk, marker.parent().unwrap()).unwrap();
    disk::replace(&disk::RealDisk, &marker, b"even if it cannot be read").unwrap();
    let managed = load(&arguments, &[]).unwrap_err();
    assert!(managed.text.starts_with("E-NODE-01"), "{managed}");
    assert!(managed.text.contains("`etcd-manager recover`"), "{managed}");
}
