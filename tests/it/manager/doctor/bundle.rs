//! A support bundle holds none of the secrets and values that are planted in its sources.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use anyhow::{Result, ensure};

use crate::harness::{
    ctl,
    manager::Managed,
    oracle::{self, Version},
};

/// Every planted secret contains this word.
const SECRET: &str = "hush";

fn spec(binary: &str, variable: &str) -> String {
    format!(
        "token = \"hush-token\"\n# the password is hush-comment\n[defaults]\n{binary}\n\
         [defaults.environment]\nAPI = \"{variable}\"\nHTTPS_PROXY = \"http://u:hush-proxy@127.0.0.1:1\"\n\
         NO_PROXY = \"127.0.0.1\"\n\
         [defaults.flags]\nlog-level = \"debug\"\nexperimental-warning-apply-duration = \"1ns\"\n"
    )
}

#[expect(clippy::disallowed_methods, reason = "the recipient unpacks the archive with tar")]
fn holds_no_secret(binary: &str, logs_requests: bool) -> Result<()> {
    let managed = Managed::new(1, &spec(binary, "an earlier hush-value"))?;
    managed.ended(&["apply"], 0)?;
    managed.write_spec(&spec(binary, "hush-current"))?;
    managed.ended(&["apply"], 0)?;
    for request in [
        "put hush-key hush-value",
        "get hush-key",
        "get hush-key --rev 99",
        "put hush-key hush-value --lease 1234",
        "user add root:hush-password",
        "auth enable",
        "--user root:hush-wrong get hush-key",
        "--user root:hush-password auth disable",
    ] {
        ctl::run(Version::V35, &managed.endpoints(), &request.split(' ').collect::<Vec<_>>())?;
    }
    // The sources do hold the secrets.
    let log = managed.ended(&["logs", "n1", "-n", "5000"], 0)?;
    ensure!(!logs_requests || log.contains("hush-key") && log.contains("hush-token"), "{log}");
    ensure!(managed.ended(&["spec"], 0)?.contains("hush-current"));

    for (archive, has_agent) in [("running.tar.gz", true), ("stopped.tar.gz", false)] {
        if !has_agent {
            managed.ended(&["stop", "--with-agent"], 0)?;
        }
        managed.ended(&["support-bundle", archive], 0)?;
        let path = managed.root().join(archive);
        assert_eq!(fs::metadata(&path)?.permissions().mode() & 0o777, 0o600);
        let unpack = |members: &[&str]| -> Result<String> {
            let output = Command::new("tar").arg("-xzOf").arg(&path).args(members).output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        let all = unpack(&[])?;
        let leaks: Vec<&str> = all.lines().filter(|line| line.contains(SECRET)).collect();
        ensure!(leaks.is_empty(), "{leaks:#?}");
        for (name, kept) in [
            ("hosts/local/node-n1.log", "starting an etcd"),
            ("hosts/local/agent.log", "n1"),
            ("applied-spec.toml", "log-level"),
            ("events.json", "restart"),
            ("doctor.json", "disks"),
        ] {
            ensure!(unpack(&[&format!("support-bundle/{name}")])?.contains(kept), "{name}");
        }
        let manifest: serde_json::Value =
            serde_json::from_str(&unpack(&["support-bundle/manifest.json"])?)?;
        assert_eq!(manifest["missing"]["status.json"].is_null(), has_agent);
        let before = fs::read(&path)?;
        managed.ended(&["support-bundle", archive], 5)?;
        assert_eq!(fs::read(&path)?, before);
    }
    Ok(())
}

fn stock(version: Version) -> Result<String> {
    Ok(format!("binary = \"{}\"", oracle::tool(version, "etcd")?.display()))
}

#[test]
fn soak_a_bundle_of_etcd_node_holds_no_secret() -> Result<()> {
    holds_no_secret("", false)
}

#[test]
fn a_bundle_of_stock_etcd_holds_no_secret() -> Result<()> {
    holds_no_secret(&stock(Version::V35)?, true)
}

/// etcd 3.4 also logs unstructured text.
#[test]
fn soak_a_bundle_of_etcd_3_4_holds_no_secret() -> Result<()> {
    holds_no_secret(&stock(Version::V34)?, true)
}
