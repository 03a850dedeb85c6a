//! The operations that the endurance test mixes into the workload, and their order.

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{
    clients,
    cluster::{Cluster, WAIT_MAX, pid},
};
use crate::harness::{
    child::Process,
    hosts::{OPERATOR, joined},
    wait,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Runs `status` against each agent.
    Status,
    /// Transfers etcd's leadership.
    MoveLeader,
    /// Starts `events --follow` and `logs --follow` against each stable agent, and kills them.
    AbandonStreams,
    Defragment,
    /// Compacts up to the current revision, then defragments.
    Compact,
    /// Stops an agent with SIGTERM and starts it again.
    RestartAgent,
    KillAgent,
    /// Runs `etcd-manager restart`.
    RestartNode,
    /// Kills a node, which its agent restarts.
    KillNode,
    /// Suspends the leader agent until another agent has taken over.
    SuspendLeaderAgent,
}

/// The steps of a round. The leader agent is suspended late in the cycle, so that a short run has the same one throughout
/// and notices resources that only the leader leaks.
pub(super) fn of_round(round: usize) -> [Step; 6] {
    let cycle = [
        (Step::RestartAgent, Step::Defragment),
        (Step::RestartNode, Step::Defragment),
        (Step::KillAgent, Step::Defragment),
        (Step::KillNode, Step::Compact),
        (Step::SuspendLeaderAgent, Step::Defragment),
    ];
    let (disruption, maintenance) = cycle[round % cycle.len()];
    [disruption, Step::Status, Step::MoveLeader, Step::AbandonStreams, maintenance, Step::Status]
}

/// # Errors
/// If the step does not succeed within [`WAIT_MAX`].
pub(super) fn run(cluster: &mut Cluster, step: Step) -> Result<()> {
    let host = cluster.restarted;
    match step {
        Step::Status => cluster.hosts.numbers.iter().try_for_each(|requested| {
            command(cluster, &["status", "--agent", &agent(cluster, *requested)])
        }),
        Step::MoveLeader => wait::until_blocking(WAIT_MAX, "leadership is transferred", || {
            clients::as_root(&cluster.hosts, clients::move_leader)
        }),
        Step::AbandonStreams => {
            cluster.stable_hosts().try_for_each(|requested| abandon_streams(cluster, requested))
        }
        Step::Defragment => command(cluster, &["defrag"]),
        Step::Compact => command(cluster, &["defrag", "--compact"]),
        Step::RestartAgent => {
            cluster.hosts.end_agent(host)?;
            await_leader_other_than(cluster, host)?;
            cluster.hosts.start_agent(host)
        }
        Step::KillAgent => {
            cluster.hosts.kill_agent(host);
            cluster.hosts.start_agent(host)
        }
        Step::RestartNode => command(cluster, &["restart", &cluster.hosts.node(host)]),
        Step::KillNode => kill_node(cluster, host),
        Step::SuspendLeaderAgent => {
            let leader = cluster.hosts.leader()?;
            cluster.hosts.signal_agent(leader, Signal::SIGSTOP)?;
            await_leader_other_than(cluster, leader)?;
            cluster.hosts.signal_agent(leader, Signal::SIGCONT)
        }
    }
}

fn agent(cluster: &Cluster, host: u8) -> String {
    format!("{}:2378", cluster.hosts.host(host))
}

/// Repeats a command until it succeeds: an election can interrupt it.
fn command(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    wait::until_blocking(WAIT_MAX, &format!("`{}` succeeds", arguments.join(" ")), || {
        let output = cluster.hosts.run(arguments)?;
        ensure!(output.code == 0, "{output:?}");
        Ok(())
    })
}

fn abandon_streams(cluster: &Cluster, host: u8) -> Result<()> {
    // The log of another host's node passes through two agents.
    let other = cluster.stable_hosts().find(|other| *other != host).context("no other host")?;
    let (node, agent) = (cluster.hosts.node(other), agent(cluster, host));
    for command in [&["events"][..], &["logs", &node]] {
        let arguments = [command, &["--follow", "--agent", &agent]].concat();
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let contexts = cluster.hosts.contexts_of(OPERATOR).display().to_string();
        let variables = [("ETCD_MANAGER_CONTEXTS".to_owned(), contexts)];
        let directory = tempfile::tempdir()?;
        let (program, log) = (cluster.hosts.manager(), directory.path().join("output"));
        let start = move || Process::start(&program, &arguments, &variables, &log);
        let mut follower = joined(cluster.hosts.network.on(OPERATOR, start))?;
        wait::until_blocking(WAIT_MAX, "the command prints", || {
            if follower.log().is_empty() { Err(command) } else { Ok(()) }
        })?;
        ensure!(follower.is_alive(), "{command:?} exited: {}", follower.log_tail());
        follower.kill();
    }
    Ok(())
}

fn await_leader_other_than(cluster: &Cluster, previous: u8) -> Result<()> {
    let requested =
        cluster.stable_hosts().find(|host| *host != previous).context("no other host")?;
    wait::until_blocking(WAIT_MAX, "another agent is the leader", || {
        let status = cluster.hosts.status_of(requested)?;
        let mut agents = status["hosts"].as_array().into_iter().flatten();
        let leader = agents.find(|agent| agent["role"] == "leader").context("no leader")?;
        ensure!(leader["host"] != cluster.hosts.host(previous), "{leader}");
        Ok(())
    })
}

fn kill_node(cluster: &Cluster, host: u8) -> Result<()> {
    let healthy_node = || {
        let status = cluster.hosts.status_of(host)?;
        let node = cluster.member(&status, host)?;
        ensure!(node["health"] == "healthy", "{node}");
        pid(&node["pid"])
    };
    let killed = wait::until_blocking(WAIT_MAX, "the node is healthy", healthy_node)?;
    kill(Pid::from_raw(killed.try_into()?), Signal::SIGKILL)?;
    wait::until_blocking(WAIT_MAX, "the node is restarted", || {
        ensure!(healthy_node()? != killed, "the killed process is still reported");
        Ok(())
    })
}
