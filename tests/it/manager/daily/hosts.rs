//! Everyday commands on several hosts: forwarded requests and the spec's metrics address.

use std::{net::TcpListener, time::Duration};

use anyhow::{Context, Result, ensure};

use super::events;
use crate::harness::{
    hosts::{Hosts, OPERATOR, joined},
    http, phrases, wait,
};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn a_forwarded_request_keeps_its_requester_and_every_agent_serves_metrics() -> Result<()> {
    let hosts = Hosts::with_tls(3, "[agent]\nmetrics = \":2377\"\n")?;
    let blocked = format!("{}:2377", hosts.host(17));
    let blocker = joined(hosts.network.on(17, move || Ok(TcpListener::bind(blocked)?)))?;
    hosts.apply()?;
    let leader = hosts.leader()?;
    let other = hosts.numbers.iter().find(|host| **host != leader).context("a follower")?;
    let agent = format!("{}:2378", hosts.host(*other));
    for command in [&["leader", "move", "n15"][..], &["leader", "move", "n16"], &["pause"]] {
        let output = hosts.run(&[command, &["--agent", &agent]].concat())?;
        ensure!(output.code == 0, "{command:?}: {output:?}");
    }
    let requested = format!("{}:2378", hosts.host(leader));
    let events = events(&hosts.run(&["events", "--output", "json", "--agent", &requested])?)?;
    for what in
        ["revision 1", "converge", &phrases::change::move_leadership("n15", "n16"), "paused"]
    {
        let event = events.iter().find(|it| it["what"].as_str().unwrap().starts_with(what));
        let requester = event.and_then(|event| event["requester"].as_str()).unwrap_or_default();
        ensure!(requester.starts_with("certificate") && requester.contains("ann"), "{event:?}");
    }

    let await_warning = |is_desired: bool| {
        wait::until_blocking(SOON, "status follows the metrics port", || {
            let notes = hosts.status_of(leader)?["notes"].to_string();
            ensure!(notes.contains(":2377") == is_desired, "{notes}");
            anyhow::Ok(())
        })
    };
    await_warning(true)?;
    drop(blocker);
    await_warning(false)?;
    for number in &hosts.numbers {
        let url = format!("http://{}:2377", hosts.host(*number));
        let page = hosts.network.on(OPERATOR, move || http::request("GET", &url, "/metrics"));
        ensure!(joined(page)?.body.contains("etcd_manager_"), "host {number}");
    }
    Ok(())
}
