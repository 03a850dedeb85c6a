//! Rebuilds on a new host. If the old one returns, the two share only the backup destination.
#![expect(clippy::disallowed_methods, reason = "simulates the loss of the workstation")]

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::SOON;
use crate::harness::{
    hosts::{Build, Hosts, OPERATOR, Profile, joined},
    oracle::Kind,
    phrases::restore::{NEW_ADDRESSES, TEMPORARY_CLUSTER},
    s3::S3,
    wait,
};

const OLD: u8 = 15;
const NEW: u8 = 16;
const REPLACED: &str = "cluster-replaced";
const RUNS: &str = "replaced-cluster-runs";
const PROFILE: Profile<'static> = Profile { hosts: 1, spare: 1, ..Profile::of(Kind::Ours) };

fn await_codes(hosts: &Hosts, number: u8, expected: &[&str]) -> Result<()> {
    wait::until_blocking(4 * SOON, &format!("host {number} reports {expected:?}"), || {
        let output = hosts.run_at(number, &["status", "--output", "json"])?;
        let status: Value = serde_json::from_str(&output.out).context(output.err)?;
        let problems = status["problems"].as_array().context("problems")?;
        let codes = problems.iter().filter_map(|it| it["code"].as_str());
        let codes: Vec<&str> = codes.filter(|it| [REPLACED, RUNS].contains(it)).collect();
        ensure!(codes == expected, "{status:#}");
        Ok(())
    })
}

/// `source` has the options that name the destination.
fn rebuild(hosts: &mut Hosts, source: &[&str]) -> Result<()> {
    let source = [source, &["--offline-key", "offline.key"]].concat();
    wait::until_blocking(SOON, "a drill passes", || {
        hosts.succeed(&["backup", "create"])?;
        hosts.succeed(&[&["backup", "verify"][..], &source[..]].concat())
    })?;
    await_codes(hosts, OLD, &[])?;
    hosts.power_off(OLD)?;
    hosts.erase(NEW)?;
    fs::remove_dir_all(hosts.home(OPERATOR)?.join("pki"))?;
    fs::remove_file(hosts.spec())?;
    fs::remove_file(hosts.contexts_of(OPERATOR))?;

    let address = hosts.host(NEW);
    let init = [&["init", "many", address.as_str()][..], &source[..]].concat();
    let unconfirmed = hosts.run(&init)?;
    ensure!(unconfirmed.code == 5 && !hosts.spec().exists(), "{unconfirmed:?}");
    hosts.succeed(&[&init[..], &["--yes"]].concat())?;
    let dry_run = ["restore", "--offline-key", "offline.key", "--dry-run"];
    let early = hosts.run(&dry_run)?;
    ensure!(early.code == 4 && early.err.contains(&address), "{early:?}");
    hosts.join(NEW, Build::This)?;
    hosts.succeed(&dry_run)?;
    let done = hosts.run(&[
        "restore",
        "--offline-key",
        "offline.key",
        "--confirm-old-hosts-gone",
        "--yes",
    ])?;
    let explains = [TEMPORARY_CLUSTER, NEW_ADDRESSES].iter().all(|it| done.err.contains(it));
    ensure!(done.code == 0 && explains, "{done:?}");
    await_codes(hosts, NEW, &[])
}

fn rebuild_and_return(hosts: &mut Hosts, source: &[&str]) -> Result<()> {
    rebuild(hosts, source)?;
    hosts.start_agent(OLD)?;
    await_codes(hosts, OLD, &[REPLACED])?;
    await_codes(hosts, NEW, &[RUNS])?;
    for number in [OLD, NEW] {
        let output = hosts.run_at(number, &["status", "--check"])?;
        ensure!(output.code == 2 && output.out.contains("healthy_voters=1"), "{output:?}");
    }
    Ok(())
}

#[test]
fn soak_both_clusters_notice_the_return_in_a_shared_directory() -> Result<()> {
    let shared = tempfile::tempdir()?;
    let to = shared.path().to_str().context("a path")?;
    let mut hosts = Hosts::initialized_with(PROFILE, &["--auth", "--backup-to", to])?;
    hosts.apply()?;
    let status = hosts.status_of(OLD)?;
    let uuid = status["uuid"].as_str().context("a UUID")?;
    rebuild_and_return(&mut hosts, &["--from", to])?;
    hosts.power_off(OLD)?;
    fs::remove_dir_all(shared.path().join(format!("many-{uuid:.8}")))?;
    await_codes(&hosts, NEW, &[])
}

#[test]
fn soak_a_new_workstation_uses_neither_a_removed_name_nor_old_addresses() -> Result<()> {
    let shared = tempfile::tempdir()?;
    let to = shared.path().to_str().context("a path")?;
    let mut hosts = Hosts::initialized_with(PROFILE, &["--auth", "--backup-to", to])?;
    hosts.apply()?;
    let run = |line: &str| hosts.succeed(&Vec::from_iter(line.split(' ')));
    let with_admin = fs::read(hosts.spec())?;
    run("pki issue ann --for operator")?;
    run("user add ann --role root")?;
    let (host, dir) = (hosts.host(OLD), "pki/people/ann");
    run(&format!(
        "context add --agent {host} --cert {dir}/client.pem --key {dir}/client-key.pem --cacert {dir}/ca.pem"
    ))?;
    run("pki revoke admin --yes")?;
    run("user remove admin --yes")?;
    let audit = run("events --audit --output json")?;
    ensure!(audit.contains("revision 2, changes user.ann"), "{audit}");
    wait::until_blocking(SOON, "the kit has the last spec", || {
        run("backup create")?;
        let drill =
            run(&format!("backup verify --from {to} --offline-key offline.key --output json"))?;
        ensure!(serde_json::from_str::<Value>(&drill)?["kit"]["spec_revision"] == 3, "{drill}");
        Ok(())
    })?;
    hosts.power_off(OLD)?;
    hosts.erase(NEW)?;
    let (home, outdated) = (hosts.home(OPERATOR)?, fs::read(hosts.spec())?);
    fs::remove_dir_all(home.join("pki"))?;
    fs::remove_file(hosts.spec())?;
    fs::remove_file(hosts.contexts_of(OPERATOR))?;

    let address = hosts.host(NEW);
    let init = ["init", "many", &address, "--from", to, "--offline-key", "offline.key", "--yes"];
    fs::write(hosts.spec(), with_admin)?;
    let in_clone = hosts.run(&["init", "many", "--from", to, "--offline-key", "offline.key"])?;
    ensure!(in_clone.code == 5 && in_clone.err.contains("--operator"), "{in_clone:?}");
    fs::remove_file(hosts.spec())?;
    let refused = hosts.run(&init)?;
    ensure!(refused.code == 5 && refused.err.contains("--operator"), "{refused:?}");
    ensure!(refused.err.contains("ann") && !home.join("pki").exists(), "{refused:?}");
    hosts.succeed(&[&init[..], &["--operator", "ann"]].concat())?;
    hosts.join(NEW, Build::This)?;
    hosts.succeed(&[
        "restore",
        "--offline-key",
        "offline.key",
        "--confirm-old-hosts-gone",
        "--yes",
    ])?;
    hosts.succeed(&["ctl", "get", "key"])?;

    fs::write(hosts.spec(), outdated)?;
    let status = hosts.run(&["status"])?;
    ensure!(status.code == 4 && status.err.contains("spec --write --context many"), "{status:?}");
    hosts.succeed(&["spec", "--write", "--context", "many"])?;
    ensure!(fs::read_to_string(hosts.spec())?.contains(&address));
    Ok(())
}

/// A cluster with backups in `s3://one`, which has this fault from the start.
fn with_object_store(fault: &str) -> Result<(Hosts, S3)> {
    let hosts = Hosts::initialized_with(PROFILE, &["--auth"])?;
    hosts.apply()?;
    let address = hosts.host(OPERATOR);
    let s3 = joined(hosts.network.on(OPERATOR, move || S3::start(&address)))?;
    s3.fail(fault)?;
    let file = s3.credentials();
    let setup = ["backup", "setup", "s3://one", "--credentials-file", file.as_str()];
    hosts.succeed(&[&setup[..], &["--no-apply"]].concat())?;
    for secret in fs::read_dir(hosts.home(OPERATOR)?.join("pki/host-files/etc/etcd-manager"))? {
        let path = secret?.path();
        if path.is_file() {
            hosts.install_secret(path)?;
        }
    }
    hosts.succeed(&setup)?;
    Ok((hosts, s3))
}

#[test]
fn soak_both_clusters_notice_the_return_in_an_object_store() -> Result<()> {
    let (mut hosts, s3) = with_object_store("")?;
    rebuild_and_return(&mut hosts, &["--from", "s3://one", "--credentials-file", &s3.credentials()])
}

#[test]
fn soak_a_rebuild_from_a_write_once_bucket_has_the_ca_and_the_revocations() -> Result<()> {
    let (mut hosts, s3) = with_object_store("write-once")?;
    let file = s3.credentials();
    let source = ["--from", "s3://one", "--credentials-file", file.as_str()];
    let drill =
        [["backup", "verify", "--offline-key=offline.key", "--output=json"], source].concat();
    let await_revocations = |hosts: &Hosts, more_than: u64| {
        wait::until_blocking(SOON, "the drill finds the revocations", || {
            let output = hosts.run_of(Build::This, &drill)?;
            let report: Value = serde_json::from_str(&output.out).context(output.err)?;
            let count = report["kit"]["revocations"].as_u64().unwrap_or_default();
            ensure!(report["passed"] == true && count > more_than, "{report:#}");
            anyhow::Ok(count)
        })
    };
    hosts.succeed(&["user", "add", "leaver", "--prefix", "/leaver/"])?;
    hosts.succeed(&["user", "remove", "leaver", "--yes"])?;
    let before = await_revocations(&hosts, 0)?;
    rebuild(&mut hosts, &source)?;
    // The new cluster has also revoked the old host.
    hosts.succeed(&["backup", "create"])?;
    await_revocations(&hosts, before).map(drop)
}
