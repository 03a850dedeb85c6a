//! Space maintenance on several hosts works through any agent and under any leader agent.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, agent, etcdctl};
use crate::harness::{
    api::Api,
    hosts::{Hosts, Profile, joined},
    oracle::Kind,
    phrases, wait,
};

/// Overwrites one key to create a few megabytes of old revisions.
fn overwrite(hosts: &Hosts) -> Result<()> {
    let value = "v".repeat(100_000);
    (0..60).try_for_each(|_| etcdctl(hosts, &["put", "k", &value]).map(drop))
}

/// The nodes that were defragmented, in order.
fn defragmented(hosts: &Hosts, via: u8) -> Result<Vec<String>> {
    let output = hosts.run(&["events", "--output", "json", "--agent", &agent(via)])?;
    ensure!(output.code == 0, "{output:?}");
    let events = output.out.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let is_done = |event: &&Value| {
        event["what"].as_str().is_some_and(|it| it.starts_with(phrases::storage::DEFRAGMENTED))
    };
    let nodes = events.iter().filter(is_done).filter_map(|event| event["node"].as_str());
    Ok(nodes.map(str::to_owned).collect())
}

fn leader(hosts: &Hosts, via: u8) -> Result<String> {
    let status = hosts.status_of(via)?;
    let members = status["members"].as_array().context("members")?;
    let leader = members.iter().find(|member| member["role"] == "leader").context("a leader")?;
    Ok(leader["name"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn soak_defragmentation_works_through_any_agent_and_automatically_under_any_leader() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with("[space]\nauto = false"))?;
    overwrite(&hosts)?;
    let leading = hosts.leader()?;
    let via = *hosts.numbers.iter().find(|host| **host != leading).context("a follower")?;
    let last = leader(&hosts, via)?;
    let output = hosts.run(&["defrag", "--compact", "--agent", &agent(via)])?;
    ensure!(output.code == 0, "{output:?}");
    let order = defragmented(&hosts, via)?;
    ensure!(order.len() == 3 && order[2] == last, "{order:?}, and {last} led");

    overwrite(&hosts)?;
    hosts.write_spec("[space]\nauto = true\nballast = 0\ndefrag-bytes = 2000000\n")?;
    hosts.apply()?;
    hosts.kill_agent(leading);
    let revision = etcdctl(&hosts, &["get", "k", "--write-out", "fields", "--keys-only"])?;
    let revision = revision.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    etcdctl(&hosts, &["compaction", "--physical", revision.context("a revision")?])?;
    // A node whose agent is down has unknown health, so it is skipped.
    let others =
        |order: &[String]| order.iter().skip(3).collect::<std::collections::BTreeSet<_>>().len();
    wait::until_blocking(SOON, "the two others", || {
        let order = defragmented(&hosts, via)?;
        ensure!(others(&order) == 2, "{order:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.start_agent(leading)?;
    wait::until_blocking(SOON, "the last one, once its agent is back", || {
        let order = defragmented(&hosts, via)?;
        ensure!(others(&order) == 3, "{order:?}");
        Ok::<_, anyhow::Error>(())
    })
}

/// Stock etcd cannot finish a defragmentation while a client holds a snapshot open.
#[test]
fn soak_a_new_leader_agent_waits_for_a_running_defragmentation() -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(Kind::Real37))?;
    overwrite(&hosts)?;
    let leading = hosts.leader()?;
    let slow = if leading == 15 { 16 } else { 15 };
    let (url, node) = (hosts.url(slow), hosts.node(slow));
    let (opened, is_open) = std::sync::mpsc::channel();
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    let reader = hosts.as_user("root", async move || {
        let mut api = Api::lazy(&url)?;
        let _unread = api.maintenance.snapshot(wire::etcdserverpb::SnapshotRequest {}).await?;
        opened.send(())?;
        drop(released.await);
        Ok(())
    });
    is_open.recv_timeout(SOON)?;
    let defragmenting = hosts.run_in_background(&["defrag"]);
    wait::until_blocking(SOON, "the member hangs", || {
        ensure!(hosts.status_of(slow)?["members"][usize::from(slow - 15)]["health"] == "unhealthy");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.kill_agent(leading);
    hosts.start_agent(leading)?;
    joined(defragmenting)?;
    let restart = hosts.run(&["restart", &node, "--timeout", "10s"])?;
    ensure!(
        restart.code == 1 && restart.out.contains(phrases::storage::BEING_DEFRAGMENTED),
        "{restart:?}"
    );
    drop(release);
    joined(reader)?;
    hosts.succeed(&["restart", &node, "--timeout", "60s"]).map(drop)
}
