//! Everyday commands on several hosts: forwarded requests, the spec's metrics address, and agents
//! of an earlier build.

use std::{net::TcpListener, time::Duration};

use anyhow::{Context, Result, ensure};

use super::events;
use crate::harness::{
    hosts::{Build, Hosts, OPERATOR, joined},
    http, phrases,
    release::Release,
    wait,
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

#[test]
fn soak_an_older_agent_is_named_instead_of_being_sent_what_it_cannot_read() -> Result<()> {
    let mut hosts = Hosts::of_release(Release::Second, 3, 0, "")?;
    let output = hosts.run_of(Build::Released(Release::Second), &["apply"])?;
    ensure!(output.code == 0, "{output:?}");
    hosts.exchange(15, Build::This)?;
    hosts.exchange(16, Build::This)?;
    let (new, old) = (format!("{}:2378", hosts.host(15)), format!("{}:2378", hosts.host(17)));
    let run = |hosts: &Hosts, command: &[&str], agent: &str| {
        hosts.run_of(Build::This, &[command, &["--agent", agent]].concat())
    };
    hosts.write_spec("[apply]\ndeadline = \"1d\"\n")?;
    for (command, agent) in
        [(&["apply"][..], &new), (&["apply"], &old), (&["leader", "move", "n15"], &old)]
    {
        let output = run(&hosts, command, agent)?;
        ensure!(
            output.code == 5 && output.err.contains(&hosts.host(17)),
            "{command:?}: {output:?}"
        );
    }
    // The older agent reads entries that name their requester.
    hosts.write_spec("[apply]\ndeadline = \"24h\"\n")?;
    let output = run(&hosts, &["apply"], &new)?;
    ensure!(output.code == 0, "{output:?}");
    assert_eq!(hosts.await_converged(17)?["spec_revision"], 2);
    Ok(())
}
