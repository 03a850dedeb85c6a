//! Runs the same workloads against three etcd-node members and three stock etcd members,
//! alternately, and prints the ratios.
//!
//! `cargo bench --bench compare` runs everything, and `-- --help` lists the options. Run
//! scripts/oracle first.

mod backups;
mod calls;
mod cost;
mod failover;
mod fill;
mod floor;
mod kubernetes;
mod large;
mod load;
mod managed;
mod neighbours;
mod network;
mod operations;
mod patroni;
mod production;
mod protection;
mod recovery;
mod repeat;
mod report;
mod servers;
mod target;
mod usage;
mod watch;

#[path = "../../tests/it/harness"]
#[expect(dead_code, unused_imports, unused_macros, reason = "the system tests use the rest")]
mod harness {
    #[expect(clippy::print_stderr, reason = "a failing run prints the logs of its servers")]
    pub(crate) mod child;
    pub(crate) mod logs;
    pub(crate) mod mount;
    pub(crate) mod netns;
    pub(crate) mod oracle;
    pub(crate) mod panics;
    pub(crate) mod ports;
    pub(crate) mod s3;
    pub(crate) mod safety;
    pub(crate) mod skip;
    pub(crate) mod switch;
    pub(crate) mod values;
    pub(crate) mod wait;

    use crate::report::progress as note;
}

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};
use clap::Parser;
use oracle::Version;

use harness::switch::Switch;
use large::Large;
use load::Load;
use network::Distance;
use production::Production;
use protection::Protection;
use report::Outcome;
use servers::{Program, Servers};
use target::Target;

/// Compares etcd-node with stock etcd under the same load.
#[derive(Debug, Parser)]
#[expect(clippy::struct_excessive_bools, reason = "the fields are command-line switches")]
struct Options {
    /// Loads to run, comma-separated: KIND-N has N clients, and steady-N has N puts per second.
    #[arg(
        long,
        value_delimiter = ',',
        default_value_if("production", "true", "put-100,get-100,patroni-100,kubernetes-100"),
        default_value = "put-1,put-100,put-1000,steady-100,steady-1000,txn-100,get-100,get-1000,\
            sget-100,sget-1000,range-10,grant-100,\
            keepalive-100,watch-1,watch-100,watch-1000,bystanders-1,bystanders-1000"
    )]
    loads: Vec<String>,
    /// Seconds that each load runs per round.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Rounds; medians are reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The reference version to compare with: 3.5, 3.6 or 3.7; 3.4 without recoveries and restores.
    #[arg(long, default_value = "3.7", value_parser = reference_version)]
    against: Version,
    /// Measure only etcd-node (for profiling).
    #[arg(long)]
    only_ours: bool,
    /// Also run the loads against a bare gRPC server that stores nothing, where it can answer.
    #[arg(long)]
    floor: bool,
    #[command(flatten)]
    large: Large,
    /// Number of members whose large store is backed up and restored by the manager.
    #[arg(long, default_value_t = 3)]
    backup_members: usize,
    /// Number of recoveries of a small cluster that lost two of three data directories, followed by
    /// one with `keys` keys; 0 skips both.
    #[arg(long, default_value_t = 10)]
    recoveries: usize,
    /// Number of times that the leader is killed, and frozen, for each server; 0 skips this.
    #[arg(long, default_value_t = 5)]
    failovers: usize,
    /// Measure only the loads, on the cluster that `init --auth` creates. Needs root.
    #[arg(long, conflicts_with_all = ["floor", "only_large", "only_failovers", "only_recoveries", "only_backups"])]
    production: bool,
    /// Measure only the loads.
    #[arg(long)]
    only_loads: bool,
    /// Measure only the large store on one node.
    #[arg(long)]
    only_large: bool,
    /// Measure only the pauses that a noisy neighbour causes.
    #[arg(long, conflicts_with = "production")]
    only_neighbours: bool,
    /// Measure only the CPU time of lists, compactions, many watchers and changes of roles.
    #[arg(long, conflicts_with = "production")]
    only_operations: bool,
    /// Use this etcd-node instead of cargo's, in the measurements without a manager.
    #[arg(long, conflicts_with = "production")]
    node: Option<PathBuf>,
    /// Use the etcd-manager and etcd-node in this directory, such as a release, instead of cargo's.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Measure only failovers.
    #[arg(long)]
    only_failovers: bool,
    /// Measure only recoveries.
    #[arg(long)]
    only_recoveries: bool,
    /// Measure only the cost of deltas, unless `rounds` is 0, and a backup of the large store.
    #[arg(long)]
    only_backups: bool,
    /// Skip the startup time of `apply` and the idle cost of the agent.
    #[arg(long)]
    no_manager: bool,
    /// Serve the floor on this port instead of measuring.
    #[arg(long, hide = true)]
    serve_floor: Option<u16>,
    /// Passed by cargo; ignored.
    #[arg(long, hide = true)]
    bench: bool,
    #[command(flatten)]
    protection: Protection,
    #[command(flatten)]
    distance: Distance,
}

/// Accepts a minor version (`3.7`) or its pinned release.
fn reference_version(text: &str) -> Result<Version> {
    let matches = |version: &Version| {
        let number = version.number();
        number == text || number.rsplit_once('.').is_some_and(|(minor, _)| minor == text)
    };
    let known = Version::EVERY.map(Version::number).join(", ");
    Version::EVERY.into_iter().find(matches).with_context(|| format!("choose one of {known}"))
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(node) = &options.node {
        servers::NODE.get_or_init(|| node.clone());
    }
    if let Some(dir) = &options.programs {
        let dir = dir.canonicalize().with_context(|| format!("--programs {}", dir.display()))?;
        servers::PROGRAMS.get_or_init(|| dir);
    }
    let needs_switch = options.distance.is_set() || options.protection.megabytes.is_some();
    let switch = if needs_switch || options.production {
        network::isolate(needs_switch.then_some(options.distance))?
    } else {
        None
    };
    // Two workers, like the client runtime of a node, which the floor must match.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    match options.serve_floor {
        Some(port) => runtime.block_on(runtime.spawn(floor::serve(port)))?,
        None => runtime.block_on(Box::pin(run(&options, switch))),
    }
}

async fn run(options: &Options, switch: Option<Switch>) -> Result<()> {
    let Options { only_loads, only_large, only_failovers, only_recoveries, only_backups, .. } =
        *options;
    let only_loads = only_loads || network::is_isolated();
    let all = !(only_loads
        || only_large
        || only_failovers
        || only_recoveries
        || only_backups
        || options.only_operations
        || options.only_neighbours);
    let (version, contents) = (options.against.number(), options.large.contents);
    let stock = || anyhow::Ok(Program::Stock { path: options.against.program("etcd")?, version });
    let compared = || (!options.only_ours).then(stock).transpose();
    if let Some(switch) = switch.filter(|_| options.protection.megabytes.is_some()) {
        let etcdctl = options.against.program("etcdctl")?;
        for program in [Some(Program::Ours), compared()?].iter().flatten() {
            Box::pin(options.protection.measure(program, &etcdctl, &switch)).await?;
        }
        return Ok(());
    }
    if all || only_loads {
        loads(options, compared()?).await?;
    }
    if (all || options.only_neighbours) && options.rounds > 0 {
        let length = Duration::from_secs(options.seconds);
        neighbours::measure(compared()?.as_ref(), options.rounds, length).await?;
    }
    if (all || options.only_operations) && options.rounds > 0 {
        operations::measure(compared()?.as_ref(), options.rounds).await?;
    }
    if (all && !options.only_ours || only_failovers) && options.failovers > 0 {
        failover::measure(&stock()?, options.failovers).await?;
    }
    if (all || only_large) && contents.keys > 0 {
        options.large.measure(compared()?.as_ref()).await?;
    }
    if all && options.recoveries > 0 || only_recoveries {
        recovery::measure(&stock()?, options.recoveries, contents).await?;
    }
    let with_manager = all && !options.no_manager;
    if (with_manager || only_backups) && options.rounds > 0 {
        backups::deltas(options.rounds, Duration::from_secs(options.seconds)).await?;
    }
    if (with_manager || only_backups) && contents.keys > 0 {
        backups::large(contents, options.backup_members).await?;
    }
    if with_manager {
        report::progress("start-up of bare nodes and of `apply`, cost of the idle agent");
        managed::measure(options.rounds).await?;
    }
    Ok(())
}

/// Runs each load against the programs alternately, and prints its rows.
async fn loads(options: &Options, stock: Option<Program>) -> Result<()> {
    let loads: Vec<Load> =
        options.loads.iter().map(|name| Load::named(name)).collect::<Result<_>>()?;
    let length = Duration::from_secs(options.seconds);
    report::load_header();
    for (name, load) in options.loads.iter().zip(loads) {
        let floor = (options.floor && load.has_floor()).then_some(&Program::Floor);
        let programs = [Some(&Program::Ours), stock.as_ref(), floor].into_iter().flatten();
        let mut rounds: Vec<_> = programs.map(|program| (program, Vec::new())).collect();
        for round in 0..options.rounds {
            report::progress(&format!("{name}: round {} of {}", round + 1, options.rounds));
            for (program, outcomes) in &mut rounds {
                let outcome = if options.production {
                    in_production(program, load, length).await
                } else {
                    unmanaged(program, load, length).await
                };
                outcomes.push(outcome.with_context(|| program.name())?);
            }
        }
        report::load(name, &rounds);
    }
    Ok(())
}

/// Runs one load on fresh servers without a manager.
async fn unmanaged(program: &Program, load: Load, length: Duration) -> Result<Outcome> {
    let servers = Servers::start(program, 3).await?;
    let (mut urls, leader) = (servers.urls(), servers.leader().await?);
    urls.sort_by_key(|url| *url != leader);
    let target = Target { urls, credentials: None };
    measure(load, length, target, (servers.pids(), Vec::new()), servers.root()).await
}

/// Runs one load on a fresh cluster from `init`, and checks that the deltas kept up.
async fn in_production(program: &Program, load: Load, length: Duration) -> Result<Outcome> {
    let cluster = Production::start(program, None, None).await?;
    let (target, pids) = (cluster.target()?, cluster.pids().await?);
    let outcome = measure(load, length, target, pids, cluster.root()).await?;
    cluster.wait_for_deltas().await?;
    Ok(outcome)
}

/// Runs a load, and measures the resource use of the servers and agents, whose data is in `root`.
async fn measure(
    load: Load,
    length: Duration,
    mut target: Target,
    (servers, agents): (Vec<u32>, Vec<u32>),
    root: &Path,
) -> Result<Outcome> {
    let channels = load.prepare(&mut target).await?;
    let work = Box::pin(load.drive(&target, &channels, length));
    let (measured, used) = usage::during(&servers, &agents, root, work).await?;
    let rss_bytes: Vec<u64> = servers.into_iter().map(usage::rss_bytes).collect::<Result<_>>()?;
    Ok(Outcome::new(&measured, used, rss_bytes.into_iter().max().unwrap_or(0)))
}
