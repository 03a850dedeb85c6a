//! Runs the same workloads against three etcd-node members and three stock etcd members,
//! alternately, and prints the ratios.
//!
//! `cargo bench --bench compare` runs everything, and `-- --help` lists the options. Run
//! scripts/oracle first.

mod backups;
mod calls;
mod failover;
mod load;
mod managed;
mod million;
mod recovery;
mod report;
mod servers;
mod watch;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use clap::Parser;
use oracle::Version;

use load::Load;
use report::{Outcome, Table};
use servers::Servers;

/// Compares etcd-node with stock etcd under the same load.
#[derive(Debug, Parser)]
#[expect(clippy::struct_excessive_bools, reason = "the fields are command-line switches")]
struct Options {
    /// Loads to run, comma-separated.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "put-1,put-100,put-1000,txn-100,get-100,get-1000,sget-100,sget-1000,range-10,grant-100,\
            keepalive-100,watch-1,watch-100,watch-1000,bystanders-1,bystanders-1000"
    )]
    loads: Vec<String>,
    /// Seconds that each load runs per round.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Rounds; medians are reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The reference version to compare with: 3.5, 3.6 or 3.7; 3.4 with `--recoveries 0`.
    #[arg(long, default_value = "3.7", value_parser = reference_version)]
    against: Version,
    /// Measure only etcd-node (for profiling).
    #[arg(long)]
    only_ours: bool,
    /// Number of keys for the memory, restart and snapshot measurements; 0 skips them.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Number of leases that the keys are spread over in a second run.
    #[arg(long, default_value_t = 1000)]
    leases: u64,
    /// Number of recoveries of a small cluster that lost two of three data directories, followed by
    /// one with `keys` keys; 0 skips both.
    #[arg(long, default_value_t = 10)]
    recoveries: usize,
    /// Number of times that the leader is killed, for each server; 0 skips this.
    #[arg(long, default_value_t = 5)]
    failovers: usize,
    /// Measure only failovers.
    #[arg(long)]
    only_failovers: bool,
    /// Measure only recoveries.
    #[arg(long)]
    only_recoveries: bool,
    /// Measure only the cost of backups, and their duration with `keys` keys.
    #[arg(long)]
    only_backups: bool,
    /// Skip the startup time of `apply` and the idle cost of the agent.
    #[arg(long)]
    no_manager: bool,
    /// Passed by cargo; ignored.
    #[arg(long, hide = true)]
    bench: bool,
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
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(run(&options))
}

async fn run(options: &Options) -> Result<()> {
    let ours = PathBuf::from(env!("CARGO_BIN_EXE_etcd-node"));
    let (real, against) = (|| options.against.program("etcd"), options.against.number());
    if options.only_failovers {
        return failover::measure(&ours, (&real()?, against), options.failovers).await;
    }
    if options.only_recoveries {
        return recovery::measure((&real()?, against), (options.recoveries, options.keys)).await;
    }
    if options.only_backups {
        let length = Duration::from_secs(options.seconds);
        return backups::measure((options.rounds, length), options.keys).await;
    }
    let mut table = Table::new(against);
    for name in &options.loads {
        let load = Load::named(name)?;
        for round in 0..options.rounds {
            report::progress(&format!("{name}: round {} of {}", round + 1, options.rounds));
            if !options.only_ours {
                table.real(name, one(&real()?, load, options).await?);
            }
            table.ours(name, one(&ours, load, options).await?);
        }
        table.print_load(name);
    }
    if options.failovers > 0 && !options.only_ours {
        failover::measure(&ours, (&real()?, against), options.failovers).await?;
    }
    let keys = options.keys;
    for leases in [0, options.leases].into_iter().filter(|_| keys > 0) {
        report::progress(&format!("one node with {keys} keys on {leases} leases"));
        let measure = async |program: &PathBuf| {
            let seen = million::measure(program, keys, leases).await;
            seen.with_context(|| program.display().to_string())
        };
        let theirs = match options.only_ours {
            false => Some((against, measure(&real()?).await?)),
            true => None,
        };
        million::print((keys, leases), measure(&ours).await?, theirs);
    }
    if options.recoveries > 0 {
        recovery::measure((&real()?, against), (options.recoveries, keys)).await?;
    }
    if !options.no_manager {
        let length = Duration::from_secs(options.seconds);
        backups::measure((options.rounds, length), keys).await?;
        report::progress("start-up of bare nodes and of `apply`, cost of the idle agent");
        managed::measure(&ours, options.rounds).await?;
    }
    Ok(())
}

/// Runs one workload on fresh servers, and measures their CPU and memory use.
async fn one(program: &std::path::Path, load: Load, options: &Options) -> Result<Outcome> {
    let servers = Servers::start(program, 3).await?;
    servers.prepare(load).await?;
    let cpu_before = servers.cpu_seconds()?;
    let measured = load::drive(&servers, load, Duration::from_secs(options.seconds)).await?;
    let cpu = servers.cpu_seconds()? - cpu_before;
    Ok(Outcome::new(&measured, cpu, servers.rss_bytes()?))
}
