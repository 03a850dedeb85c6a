//! The private network of the measurements on three hosts, and the distances in it.

use std::{sync::OnceLock, time::Duration};

use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};

use crate::harness::{
    netns::{self, Network},
    switch::{Link, Switch},
};

pub(crate) const HOSTS: [u8; 3] = [1, 2, 3];
/// The machine of this process: the loads' clients and the manager's commands.
pub(crate) const WORKSTATION: u8 = 100;
pub(crate) const BUCKET: u8 = 101;
/// The machine of a client that has no distance to any host.
pub(crate) const APPLICATION: u8 = 102;

/// Never dropped: the namespaces disappear with this process's private `/run`.
static NETWORK: OnceLock<Network> = OnceLock::new();

/// The links between the machines.
#[derive(Debug, Clone, Copy, clap::Args)]
#[command(next_help_heading = "Distance (needs root; measures only the loads, or --protection)")]
#[group(conflicts_with_all = [
    "floor", "only_large", "only_neighbours", "only_failovers", "only_recoveries", "only_backups",
    "only_operations"
])]
pub(crate) struct Distance {
    /// Round trip between any two members.
    #[arg(long, default_value_t = 0, value_name = "MS")]
    round_trip: u64,
    /// Bandwidth between any two members; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    mbit: u32,
    /// Round trip from the clients or the workstation to the members.
    #[arg(long, default_value_t = 0, value_name = "MS")]
    client_round_trip: u64,
    /// Total bandwidth of the clients or the workstation; 0 means no limit.
    #[arg(long, default_value_t = 0, value_name = "MBIT")]
    client_mbit: u32,
    /// Length of the queue before each limited link.
    #[arg(long, default_value_t = 50, value_name = "MS")]
    queue: u64,
}

impl Distance {
    pub(crate) fn is_set(self) -> bool {
        (self.round_trip, self.mbit, self.client_round_trip, self.client_mbit) != (0, 0, 0, 0)
    }
}

/// Moves this process to the workstation of a new network. Call it before starting threads. With a
/// distance, even of zero, all traffic crosses the returned switch.
pub(crate) fn isolate(distance: Option<Distance>) -> Result<Option<Switch>> {
    netns::with_own(&[]).context("cannot create namespaces: run this measurement as root")?;
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
    let mut network = Network::new(&[HOSTS, [WORKSTATION, BUCKET, APPLICATION]].concat())?;
    netns::enter(&network.name(WORKSTATION))?;
    let switch = distance.map(|distance| {
        let (switch, queue) = (network.switch()?, Duration::from_millis(distance.queue));
        let servers = [HOSTS.as_slice(), &[BUCKET]].concat();
        switch.mesh(&servers, Link { queue, ..Link::new(distance.round_trip, distance.mbit) });
        let uplink = Link { queue, ..Link::new(distance.client_round_trip, distance.client_mbit) };
        switch.link(&[WORKSTATION], &servers, uplink);
        Ok(switch)
    });
    NETWORK.get_or_init(|| network);
    switch.transpose()
}

/// The network that [`isolate`] created.
pub(crate) fn get() -> &'static Network {
    NETWORK.get().expect("main isolates every measurement that uses hosts")
}

/// Whether members run on [`HOSTS`] instead of the loopback interface.
pub(crate) fn is_isolated() -> bool {
    NETWORK.get().is_some()
}

/// The processes of all hosts.
pub(crate) fn processes() -> Result<Vec<u32>> {
    let each = HOSTS.into_iter().map(|host| get().processes(host)).collect::<Result<Vec<_>>>()?;
    Ok(each.into_iter().flatten().map(i32::cast_unsigned).collect())
}
