//! Follows "Replace an expired CA" in docs/access/certificates.md.

use std::time::Duration;

use anyhow::{Result, ensure};
use base::{Clock, SystemClock};
use tls::authority::{AUTHORITY_LIFETIME, Authority};

use super::{APPLY, THREE, site::Site};
use crate::harness::{hosts::OPERATOR, netns, oracle, safety::ensure_safety, wait};

/// Long enough to form the cluster.
const VALIDITY: Duration = Duration::from_secs(60);
const PROCEDURE: &str = "#replace-an-expired-ca";

#[test]
fn soak_commands_name_the_procedure_for_an_expired_ca_and_it_keeps_the_data() -> Result<()> {
    let site = Site::new(3)?;
    // `ctl` needs etcdctl, which the site lacks.
    let path = format!("PATH=$PATH:{}", oracle::manager().with_file_name("").display());
    let manager = |code: i32, words: &str| {
        site.expect(code, OPERATOR, &format!("{path} etcd-manager {words}"))
    };
    let created = SystemClock.wall() - AUTHORITY_LIFETIME + VALIDITY;
    Authority::create("prod CA old", created)?
        .save(&disk::RealDisk, &site.root.join("work/pki/ca"))?;
    site.init(&format!("{THREE} --auth"))?;
    for machine in 15..=17 {
        site.join(0, machine)?;
    }
    site.expect(0, OPERATOR, APPLY)?;
    manager(0, "ctl put key kept")?;
    wait::until_blocking(2 * VALIDITY, "the CA has expired", || manager(4, "status"))?;
    for command in ["status", "pki rotate", "backup create"] {
        let text = manager(4, command)?.err;
        ensure!(text.contains(PROCEDURE) && !text.contains("lost"), "{command}: {text}");
    }
    ensure!(manager(1, "doctor")?.out.contains(PROCEDURE));

    for phase in ["trust", "reissue --distributed", "drop --distributed"] {
        manager(0, &format!("pki rotate {phase}"))?;
    }
    for machine in 15..=17 {
        let host = netns::address(machine);
        let install = format!("tee /etc/etcd-manager/pki/hosts/{host}/ca.pem <pki/ca/ca.pem");
        site.expect(0, machine, &install)?;
        manager(0, &format!("token {host} >piped"))?;
        site.expect(0, machine, "etcd-manager join --again <piped")?;
    }
    site.expect(0, OPERATOR, APPLY)?;
    site.await_healthy(3)?;
    let read = manager(0, "ctl get key")?;
    ensure_safety!(read.out.contains("kept"), "{read:?}");
    Ok(())
}
