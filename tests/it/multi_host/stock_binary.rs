//! The copy of stock etcd in the backups, and the plan of an upgrade whose binary is not installed.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::SOON;
use crate::harness::{
    documents,
    hosts::{Hosts, OPERATOR, Profile, joined},
    oracle::{self, Kind},
    phrases::backup::BINARY_NOT_STORED,
    s3::S3,
    wait,
};

#[test]
fn a_reader_plans_an_upgrade_before_its_binary_is_copied() -> Result<()> {
    let profile = Profile { hosts: 2, ..Profile::of(Kind::Real35) };
    let hosts = Hosts::initialized_with(profile, &["--protect"])?;
    hosts.apply()?;
    hosts.succeed(&["pki", "issue", "ci", "--for", "reader"])?;
    let ci = hosts.person("ci").display().to_string();
    let reader = format!("--cert {ci}/client.pem --key {ci}/client-key.pem --cacert {ci}/ca.pem");
    let plan = |options: &str, code: i32| {
        let command = format!("plan --output json {options}");
        let output = hosts.run(&Vec::from_iter(command.split_whitespace()))?;
        ensure!(output.code == code, "{command}: {output:?}");
        documents::parse(&output, code)
    };
    let installed = plan(&reader, 0)?;
    ensure!(installed.get("missing_binaries").is_none(), "{installed:#}");
    let spec: toml::Table = fs::read_to_string(hosts.spec())?.parse()?;
    let old = spec["defaults"]["binary"].as_str().context("a path")?;
    // The hosts do not allow the first path, and lack the second.
    for (path, version) in [("/opt/etcd/3.6.18/bin/etcd", "3.6.18"), (&format!("{old}2"), "3.6")] {
        let path = path.replace("etcd-3.5.", "etcd-");
        hosts.set(&format!("[cluster]\netcd-version = '3.6'\n[defaults]\nbinary = '{path}'"))?;
        for options in [reader.as_str(), ""] {
            let found = plan(options, 0)?;
            let nodes = [hosts.node(15), hosts.node(16)];
            let missing = json!([{"path": path, "nodes": nodes, "assumed_version": version}]);
            assert_eq!(found["missing_binaries"], missing);
            let steps = found["steps"].as_array().context("steps")?;
            let restarts = steps.iter().filter(|it| it["action"]["kind"] == "restart-node");
            ensure!(restarts.count() == 2 && found["settings"][1].is_object(), "{found:#}");
        }
        assert_eq!(hosts.run(&["apply", "--yes"])?.code, 5);
    }
    hosts.set("[cluster]\netcd-version = '3.7'\n[defaults]\nbinary = '/opt/3.7.5/etcd'")?;
    plan(&reader, 5)?;
    // Only the binary is excused.
    hosts
        .set("[cluster]\netcd-version = '3.6'\n[defaults]\nbinary = '/opt/etcd'\nuser = 'root'")?;
    assert_eq!(hosts.run(&["plan"])?.code, 5);
    Ok(())
}

#[test]
fn soak_the_binary_is_stored_once_and_a_rebuild_is_promised_only_with_it() -> Result<()> {
    let hosts = Hosts::initialized_with(Profile::of(Kind::Real35), &["--auth"])?;
    hosts.apply()?;
    let address = hosts.host(OPERATOR);
    let s3 = joined(hosts.network.on(OPERATOR, move || S3::start(&address)))?;
    let (file, home) = (s3.credentials(), hosts.home(OPERATOR)?);
    let setup = ["backup", "setup", "s3://one", "--credentials-file", file.as_str()];
    hosts.succeed(&[&setup[..], &["--no-apply"]].concat())?;
    for secret in fs::read_dir(home.join("pki/host-files/etc/etcd-manager"))? {
        Some(secret?.path())
            .filter(|it| it.is_file())
            .map(|it| hosts.install_secret(it))
            .transpose()?;
    }
    hosts.succeed(&setup)?;
    let digest = base::hex(&Sha256::digest(fs::read(oracle::server(Kind::Real35)?)?));
    ensure!(fs::read_to_string(home.join("binaries.sum"))?.contains(&digest));

    let drill =
        ["backup", "verify", "--from=s3://one", "--offline-key=offline.key", "--output=json"];
    let drill = || {
        let output = hosts.run(&[&drill[..], &["--credentials-file", &file]].concat())?;
        serde_json::from_str::<Value>(&output.out).context(output.err)
    };
    let await_promise = |is_ready: bool| {
        wait::until_blocking(SOON, "the status follows the store", || {
            hosts.succeed(&["backup", "create"])?;
            let rebuild = &hosts.status_of(15)?["backup"]["rebuild"];
            ensure!(rebuild["ready"] == is_ready, "{rebuild:#}");
            anyhow::Ok(rebuild["summary"].to_string())
        })
    };
    await_promise(true)?;
    let report = drill()?;
    ensure!(report["passed"] == true && !report.to_string().contains("binaries.sum"), "{report:#}");
    assert_eq!(s3.requests("put", "/binaries/")?, 1);

    fs::remove_file(home.join("binaries.sum"))?;
    ensure!(hosts.run(&["status"])?.err.contains("binaries.sum"));
    ensure!(drill()?["warnings"].to_string().contains("binaries.sum"));
    hosts.apply()?;
    ensure!(!hosts.run(&["status"])?.err.contains("binaries.sum"));

    s3.fail("archive /binaries/")?;
    wait::until_blocking(4 * SOON, "the binary is named", || {
        let summary = await_promise(false)?;
        ensure!(summary.contains(BINARY_NOT_STORED), "{summary}");
        Ok(())
    })?;
    assert_eq!(drill()?["passed"], false);
    s3.fail("")?;
    await_promise(true).map(drop)
}
