//! Follows "Replace an expired CA" in docs/access/certificates.md.

use std::time::Duration;

use anyhow::{Result, ensure};
use base::{Clock, SystemClock};
use tls::authority::{AUTHORITY_LIFETIME, Authority};

use super::{
    APPLY, THREE,
    backups::{NAS, NO_BALLAST},
    colleagues::{ANN, KEY},
    site::Site,
};
use crate::harness::{
    hosts::OPERATOR, mount::SmallDisk, netns, oracle, safety::ensure_safety, wait,
};

/// Long enough to form the cluster.
const VALIDITY: Duration = Duration::from_secs(90);
const PROCEDURE: &str = "#replace-an-expired-ca";

#[test]
fn soak_commands_name_the_procedure_for_an_expired_ca_and_it_keeps_the_data() -> Result<()> {
    replace_expired_ca(false)
}

#[test]
fn soak_a_colleague_replaces_an_expired_ca_with_the_offline_key() -> Result<()> {
    replace_expired_ca(true)
}

fn replace_expired_ca(is_colleague: bool) -> Result<()> {
    let site = Site::new(3)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    // `ctl` needs etcdctl, which the site lacks.
    let path = format!("PATH=$PATH:{}", oracle::manager().with_file_name("").display());
    let (dir, enter) = if is_colleague { ("ann", ANN) } else { (".", "true") };
    let manager = |code: i32, words: &str| {
        site.expect(code, OPERATOR, &format!("{enter} && {path} etcd-manager {words}"))
    };
    let created = SystemClock.wall() - AUTHORITY_LIFETIME + VALIDITY;
    Authority::create("prod CA old", created)?
        .save(&disk::RealDisk, &site.root.join("work/pki/ca"))?;
    let init = format!("etcd-manager init prod {THREE} --auth --backup-to {NAS} && {NO_BALLAST}");
    site.expect(0, OPERATOR, &init)?;
    for machine in 15..=17 {
        site.join(0, machine)?;
    }
    site.expect(0, OPERATOR, APPLY)?;
    if is_colleague {
        let issue =
            "etcd-manager pki issue ann --for operator && etcd-manager user add ann --role root";
        site.expect(0, OPERATOR, &format!("{issue} && etcd-manager backup create"))?;
        site.expect(
            0,
            OPERATOR,
            "mkdir ann && cp cluster.toml ann && cp -r pki/people/ann ann-home",
        )?;
        let files = "--cert ~/client.pem --key ~/client-key.pem --cacert ~/ca.pem";
        manager(0, &format!("context add --agent 10.0.34.15 {files}"))?;
    }
    manager(0, "ctl put key kept")?;
    wait::until_blocking(2 * VALIDITY, "the CA has expired", || manager(4, "status"))?;
    let key = if is_colleague { KEY } else { "" };
    for command in ["status", &format!("pki rotate {key}"), "backup create"] {
        let text = manager(4, command)?.err;
        ensure!(text.contains(PROCEDURE) && !text.contains("lost"), "{command}: {text}");
    }
    ensure!(manager(1, "doctor")?.out.contains(PROCEDURE));

    let phases = ["trust", "reissue --distributed", "drop --distributed"];
    let phases = phases.map(|phase| format!("pki rotate {phase} {key}"));
    if is_colleague {
        // She has never fetched the CA, so it comes from the backups.
        let advice = manager(4, &phases[0])?.err;
        site.expect(
            0,
            OPERATOR,
            &format!("{ANN} && {}", advice.lines().last().unwrap_or_default()),
        )?;
    }
    for phase in &phases {
        manager(0, phase)?;
    }
    for machine in 15..=17 {
        let host = netns::address(machine);
        let install = format!("tee /etc/etcd-manager/pki/hosts/{host}/ca.pem <{dir}/pki/ca/ca.pem");
        site.expect(0, machine, &install)?;
        manager(0, &format!("token {host} {key} >piped"))?;
        site.expect(0, machine, &format!("etcd-manager join --again <{dir}/piped"))?;
    }
    manager(0, &format!("apply --timeout 90s {key}"))?;
    manager(0, "status --wait --timeout 90s")?;
    if is_colleague {
        // The cluster has stored the new CA, whose key never reached the disk.
        site.expect(1, OPERATOR, "find ann -name 'ca-key*' | grep .")?;
        site.expect(0, OPERATOR, "rm -r ann/pki")?;
        manager(0, &format!("pki issue bob --for operator {KEY}"))?;
    }
    let read = manager(0, "ctl get key")?;
    ensure_safety!(read.out.contains("kept"), "{read:?}");
    Ok(())
}
