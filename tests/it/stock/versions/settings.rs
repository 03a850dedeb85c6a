//! A node gets its settings under the names that its binary understands.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::spec_of;
use crate::harness::{
    child::Process,
    http,
    manager::{self, Managed},
    oracle::{self, Kind},
};

const OLD_NAMES: &str = "experimental-compaction-batch-limit = 77\n\
                         experimental-compact-hash-check-enabled = true";
const NEW_NAMES: &str = "compaction-batch-limit = 77\nfeature-gates = \"CompactHashCheck=true\"";
const AS_3_5: [&str; 3] = [
    "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT=77",
    "ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED=true",
    "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true",
];
const AS_3_6: [&str; 2] = [
    "ETCD_COMPACTION_BATCH_LIMIT=77",
    "ETCD_FEATURE_GATES=CompactHashCheck=true,InitialCorruptCheck=true",
];

fn pid(managed: &Managed) -> Result<i64> {
    manager::pids(&managed.status()?)?.first().copied().context("a node")
}

/// The variables of the node's process for the settings above and the initial corruption check.
fn passed(managed: &Managed) -> Result<Vec<String>> {
    let environment = fs::read_to_string(format!("/proc/{}/environ", pid(managed)?))?;
    let is_relevant = |it: &&str| ["BATCH_LIMIT", "_CHECK", "GATES"].iter().any(|x| it.contains(x));
    let relevant = environment.split('\0').filter(is_relevant);
    let mut found: Vec<String> =
        relevant.filter(|it| !it.contains("RECONFIG")).map(str::to_owned).collect();
    found.sort();
    Ok(found)
}

/// Whether etcd 3.6 or later reports that the feature gate is on.
fn is_enabled(managed: &Managed, gate: &str) -> Result<bool> {
    let metrics = http::request("GET", &managed.urls()[0], "/metrics")?.body;
    let series = format!("etcd_server_feature_enabled{{name=\"{gate}\"");
    Ok(metrics.lines().find(|line| line.starts_with(&series)).context(series)?.ends_with(" 1"))
}

/// The notes of `plan`, which must exit with status `code`.
fn notes(managed: &Managed, code: i32) -> Result<Vec<Value>> {
    let output = managed.run(&["plan", "cluster.toml", "--output", "json"])?;
    ensure!(output.code == code, "{output:?}");
    let plan: Value = serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
    plan["notes"].as_array().cloned().context("notes")
}

#[test]
fn etcd_3_7_honours_old_names_and_the_default_corruption_check() -> Result<()> {
    let managed = Managed::new(1, &spec_of(Kind::Real37, OLD_NAMES)?)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    assert_eq!(passed(&managed)?, AS_3_6);
    ensure!(
        is_enabled(&managed, "InitialCorruptCheck")? && !is_enabled(&managed, "LeaseCheckpoint")?
    );

    let before = pid(&managed)?;
    managed.write_spec(&spec_of(Kind::Real37, NEW_NAMES)?)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    assert_eq!(pid(&managed)?, before, "another name is no reason for a restart");

    // etcd does not start with this value, so the node is rolled back.
    let fatal = format!("{NEW_NAMES}\ncompact-hash-check-time = \"0s\"");
    managed.write_spec(&spec_of(Kind::Real37, &fatal)?)?;
    managed.ended(&["apply", "cluster.toml"], 1)?;
    assert_ne!(pid(&managed)?, before);
    assert_eq!(passed(&managed)?, AS_3_6);
    Ok(())
}

#[test]
fn an_ignored_setting_is_refused_or_causes_a_warning() -> Result<()> {
    let managed = Managed::new(1, &spec_of(Kind::Real34, "max-learners = 2")?)?;
    let refusal = managed.ended(&["apply", "cluster.toml"], 5)?;
    ensure!(refusal.contains("n1") && refusal.contains("`max-learners`"), "{refusal}");
    ensure!(!managed.root().join("data/n1").exists());

    managed.write_spec(&spec_of(Kind::Real34, "socket-reuse-port = true")?)?;
    let output = managed.ended(&["apply", "cluster.toml"], 0)?;
    ensure!(output.contains("`socket-reuse-port`"), "{output}");
    let found = notes(&managed, 0)?;
    ensure!(
        found.len() == 1 && found[0]["kind"] == "drift" && found[0]["node"] == "n1",
        "{found:?}"
    );

    let both = "memory-mlock = true\nexperimental-memory-mlock = false";
    managed.write_spec(&spec_of(Kind::Real37, both)?)?;
    managed.ended(&["apply", "cluster.toml"], 3)?;
    Ok(())
}

/// An unknown flag on the command line makes etcd exit with status 2 before it prints its version.
#[test]
fn each_binary_accepts_the_output_of_flags() -> Result<()> {
    for kind in [Kind::Real33, Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37, Kind::Ours] {
        let managed = Managed::new(1, &spec_of(kind, "corrupt-check-time = \"1h\"")?)?;
        let printed = managed.run(&["flags", "n1"])?;
        ensure!(printed.code == 0 && printed.err.is_empty(), "{printed:?}");
        let flags = printed.out.split_whitespace().filter(|word| word.starts_with("--"));
        let flags: Vec<String> = flags.chain(["--version"]).map(str::to_owned).collect();
        ensure!(flags.iter().any(|flag| flag.ends_with("corrupt-check-time=1h")), "{printed:?}");
        let log = managed.root().join("log");
        let mut etcd = Process::start(&oracle::server(kind)?, &flags, &[], &log)?;
        ensure!(etcd.wait(Duration::from_secs(30))?.success(), "{kind:?}: {}", etcd.log());

        let other = managed.ended(&["env", "n1", "--etcd-version", "3.7.0"], 0)?;
        ensure!(
            other.contains("ETCD_CORRUPT_CHECK_TIME=") && !other.contains("EXPERIMENTAL"),
            "{other}"
        );
    }
    Ok(())
}

#[test]
fn soak_names_follow_the_binary_through_upgrades() -> Result<()> {
    let managed = Managed::new(1, "")?;
    for (kind, expected) in
        [(Kind::Real35, &AS_3_5[..]), (Kind::Real36, &AS_3_6[..]), (Kind::Real37, &AS_3_6[..])]
    {
        managed.write_spec(&spec_of(kind, NEW_NAMES)?)?;
        managed.ended(&["apply", "cluster.toml"], 0)?;
        assert_eq!(passed(&managed)?, expected, "{kind:?}");
    }
    Ok(())
}
