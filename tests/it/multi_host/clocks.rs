//! Hosts with skewed wall clocks. The skew is reported and affects no decision (R15), except
//! certificate validity.

use anyhow::{Result, ensure};

use super::{SOON, flags};
use crate::harness::{
    hosts::{Hosts, Profile},
    phrases, wait,
};

/// R15: agents whose clocks are hours apart create and change a cluster, and each reports which
/// clock is wrong.
/// It uses no TLS, because new certificates are not yet valid at that time.
#[test]
fn a_clock_that_is_wrong_is_named_and_decides_nothing() -> Result<()> {
    let mut hosts = Hosts::without_agents(3, 0)?;
    hosts.write_spec(&flags(5000))?;
    hosts.wrong_clock = Some((16, -7200));
    for number in hosts.numbers.clone() {
        hosts.start_agent(number)?;
    }
    let output = hosts.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
    ensure!(output.code == 0, "{output:?}");
    let load = hosts.load();
    for via in [15, 16, 17] {
        let status =
            wait::until_blocking(SOON, "every agent reports the clock difference", || {
                let status = hosts.status_of(via)?;
                let notes = status["notes"].to_string();
                ensure!(
                    notes.contains(&phrases::agent::clock_differs("10.0.34.16", "2h", "behind")),
                    "{notes}"
                );
                Ok::<_, anyhow::Error>(status)
            })?;
        assert_eq!(
            status["notes"].to_string().matches(phrases::agent::CLOCK_OF).count(),
            1,
            "{status:#}"
        );
        let ahead = |at: usize| status["hosts"][at]["clock_ahead_ms"].as_i64();
        let own = usize::from(via - 15);
        ensure!(ahead(own).is_none(), "{via}: {status:#}");
        let seen = if via == 16 { ahead(0) } else { ahead(1) };
        let of_two_hours = seen.is_some_and(|ms| (7_190_000..=7_210_000).contains(&ms.abs()));
        ensure!(of_two_hours, "{via}: {status:#}");
    }
    // `apply` reports it too.
    hosts.write_spec(&flags(6000))?;
    let output = hosts.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
    ensure!(output.code == 0, "{output:?}");
    ensure!(format!("{output:?}").contains(&phrases::agent::clock_of("10.0.34.16")), "{output:?}");
    hosts.kill_agent(16);
    hosts.wrong_clock = None;
    hosts.start_agent(16)?;
    wait::until_blocking(SOON, "the warning clears once the clock is correct", || {
        let notes = hosts.status_of(15)?["notes"].to_string();
        ensure!(!notes.contains("clock"), "{notes}");
        Ok::<_, anyhow::Error>(())
    })?;
    load.check()?;
    Ok(())
}

/// With a clock far behind, no certificate is valid yet, and the agent suggests checking the clock.
/// R14: it keeps supervising its node.
#[test]
fn an_agent_whose_certificate_is_not_yet_valid_keeps_its_node_and_reports_it() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let before = hosts.await_converged(15)?;
    hosts.kill_agent(17);
    let certificate = hosts.certificates_of(17).join("peer.pem");
    let issued = std::fs::read(&certificate)?;
    hosts.wrong_clock = Some((17, -10 * 365 * 86_400));
    hosts.start_agent(17)?;
    wait::until_blocking(SOON, "the cause is reported", || {
        let log = hosts.log_of(17);
        ensure!(
            log.contains(phrases::access::NOT_YET_VALID)
                && log.contains(phrases::agent::CHECK_CLOCK),
            "{log}"
        );
        Ok::<_, anyhow::Error>(())
    })?;
    ensure!(std::fs::read(&certificate)? == issued, "a wrong clock must not date a certificate");
    let status = wait::until_blocking(SOON, "the others answer", || hosts.status_of(15))?;
    assert_eq!(
        status["members"][2]["state"], "unknown",
        "an unreachable node's state is unknown: {status:#}"
    );
    hosts.kill_agent(17);
    hosts.wrong_clock = None;
    hosts.start_agent(17)?;
    let after = hosts.await_converged(17)?;
    assert_eq!(super::pids(&after), super::pids(&before), "its node must keep running");
    Ok(())
}
