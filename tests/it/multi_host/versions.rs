//! Upgrades and downgrades of etcd's version, under load.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{
    SOON,
    disaster::{check_kept, put, strike, wipe},
    pids,
};
use crate::harness::{
    hosts::{Hosts, OPERATOR, Profile, joined},
    oracle::Kind,
    phrases::{backup, update},
    wait,
};

/// Checks that every node reports this minor version, for itself and for the cluster.
fn check_version(hosts: &Hosts, minor: &str) -> Result<()> {
    let certificate = "--cacert pki/people/app/ca.pem --cert pki/people/app/client.pem \
        --key pki/people/app/client-key.pem";
    for url in hosts.urls() {
        let line = format!("-fsS --noproxy * --max-time 10 {certificate} {url}/version");
        let arguments: Vec<&str> = line.split(' ').collect();
        let output = joined(hosts.run_on(OPERATOR, "curl".into(), &arguments))?;
        let versions: Value =
            serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
        let has_minor = |key: &str| versions[key].as_str().is_some_and(|it| it.starts_with(minor));
        ensure!(has_minor("etcdserver") && has_minor("etcdcluster"), "{url}: {versions}");
    }
    Ok(())
}

fn await_version(hosts: &Hosts, minor: &str) -> Result<Value> {
    wait::until_blocking(SOON, "the members run the version", || check_version(hosts, minor))?;
    let status = hosts.await_converged(15)?;
    for member in status["members"].as_array().context("members")? {
        let has_minor = member["version"].as_str().is_some_and(|it| it.starts_with(minor));
        ensure!(member["program"] == "etcd-node" && has_minor, "{member}");
    }
    Ok(status)
}

fn setting(minor: &str) -> String {
    format!("[cluster]\netcd-version = \"{minor}\"\n")
}

fn remove_setting(hosts: &Hosts) -> Result<()> {
    hosts.edit_spec(|spec| {
        spec["cluster"].as_table_mut().context("[cluster]")?.remove("etcd-version");
        Ok(())
    })
}

#[test]
fn etcd_node_is_upgraded_to_3_7_and_downgraded_under_writes() -> Result<()> {
    let hosts = Hosts::before_apply(Profile::of(Kind::Ours))?;
    remove_setting(&hosts)?;
    hosts.apply()?;
    hosts.enable_authentication()?;
    let before = pids(&await_version(&hosts, "3.5")?);
    hosts.set(&setting("3.7"))?;
    let refused = hosts.run(&["apply"])?;
    ensure!(
        refused.code == 5 && refused.err.contains(&update::upgrade_first("3.6")),
        "{refused:?}"
    );
    assert_eq!(pids(&hosts.status_of(15)?), before);

    let load = hosts.load();
    let mut output = String::new();
    for minor in ["3.6", "3.7", "3.6"] {
        hosts.set(&setting(minor))?;
        output = hosts.succeed(&["apply", "--timeout", "120s"])?;
        await_version(&hosts, minor)?;
    }
    let at = |text: &str| output.find(text).with_context(|| format!("{text}: {output}"));
    ensure!(at(backup::CREATED)? < at(update::ENABLE_DOWNGRADE)?, "{output}");
    remove_setting(&hosts)?;
    hosts.apply()?;
    await_version(&hosts, "3.6")?;
    load.check().map(drop)
}

#[test]
fn soak_a_stock_upgrade_ends_only_after_the_cluster_version_has_risen() -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(Kind::Real36))?;
    let load = hosts.load();
    hosts.use_server(Kind::Real37)?;
    hosts.apply()?;
    check_version(&hosts, "3.7")?;
    load.check().map(drop)
}

#[test]
fn soak_a_member_that_is_lost_before_a_downgrade_rejoins_first() -> Result<()> {
    for server in [Kind::Ours, Kind::Real37] {
        let mut hosts = Hosts::new(Profile { settings: &setting("3.7"), ..Profile::of(server) })?;
        put(&hosts, 15, 0..10)?;
        strike(&hosts, &[17], wipe)?;
        if server == Kind::Ours {
            hosts.set(&setting("3.6"))?;
        } else {
            hosts.use_server(Kind::Real36)?;
        }
        hosts.succeed(&["apply", "--yes", "--timeout", "120s"])?;
        wait::until_blocking(SOON, "the members run 3.6", || check_version(&hosts, "3.6"))?;
        check_kept(&hosts, 17, 10)?;
    }
    Ok(())
}
