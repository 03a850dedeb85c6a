//! `doctor` on networks that accept TCP connections, but do not carry the cluster's traffic.

use anyhow::{Result, ensure};

use super::SOON;
use crate::harness::{
    hosts::{Hosts, Profile, joined},
    oracle::Kind,
    phrases::network::{LARGE_PACKETS, SOURCE_NOT_CERTIFIED},
    wait,
};

fn ip(hosts: &Hosts, host: u8, command: &str) -> Result<()> {
    let arguments: Vec<&str> = command.split(' ').collect();
    let output = joined(hosts.run_on(host, "ip".into(), &arguments))?;
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

/// The problems that `doctor` finds with the ports.
fn problems(hosts: &Hosts) -> Result<String> {
    let output = hosts.run(&["doctor", "--output", "json"])?;
    let report: serde_json::Value = serde_json::from_str(&output.out)?;
    let all = report["findings"].as_array().into_iter().flatten();
    Ok(all
        .filter(|it| it["check"] == "ports" && it["result"] != "passed")
        .map(ToString::to_string)
        .collect())
}

#[test]
fn soak_doctor_names_a_wrong_source_address_and_dropped_packets() -> Result<()> {
    for server in [Kind::Ours, Kind::Real35] {
        let hosts = Hosts::new(Profile::of(server))?;
        hosts.network.give(16, None, "10.0.34.26/24")?;
        ip(&hosts, 16, "route add 10.0.34.17 dev eth0 src 10.0.34.26")?;
        let found = problems(&hosts)?;
        let remedy = ["pki", "issue", "10.0.34.16", "--renew", "--san", "10.0.34.26"];
        ensure!(
            found.contains(SOURCE_NOT_CERTIFIED) && found.contains(&remedy.join(" ")),
            "{found}"
        );
        hosts.succeed(&remedy)?;
        wait::until_blocking(SOON, "the remedy has worked", || {
            let found = problems(&hosts)?;
            ensure!(found.is_empty(), "{found}");
            Ok(())
        })?;

        // Host 17 invites segments from host 16 that its link drops.
        ip(&hosts, 16, "link set eth0 gso_max_segs 1")?;
        ip(&hosts, 17, "link set eth0 mtu 1300")?;
        ip(&hosts, 17, "route add 10.0.34.26 dev eth0 advmss 1460")?;
        let found = problems(&hosts)?;
        ensure!(found.contains(LARGE_PACKETS), "{found}");
    }
    Ok(())
}
