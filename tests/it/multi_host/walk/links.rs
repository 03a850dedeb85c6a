//! Damages the links between hosts with packet filters in their network namespaces. The workstation
//! still reaches every host.

use std::{
    process::Command,
    sync::mpsc::{self, RecvTimeoutError},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Result, ensure};

use super::steps::{Fault, Ports};
use crate::harness::{
    hosts::{Hosts, OPERATOR, joined},
    netns::address,
    skip,
};

/// A flapping link is down for this long, and then up for as long.
const FLAP: Duration = Duration::from_secs(4);

/// A packet filter. Dropping this also removes it.
pub(super) struct Filter {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<()>>,
}

impl Filter {
    /// `id` distinguishes simultaneous filters. Returns `None` if the fault affects no link.
    pub(super) fn install(hosts: &Hosts, fault: Fault, id: usize) -> Result<Option<Self>> {
        let Some((number, rules)) = dropped(fault) else { return Ok(None) };
        let table = format!("ip fault{id}");
        let mut add = vec![
            format!("add table {table}"),
            format!("add chain {table} arriving {{ type filter hook input priority 0 ; }}"),
        ];
        add.extend(
            rules.iter().map(|it| format!("add rule {table} arriving iifname eth0 {it} drop")),
        );
        let (add, delete) = (add.join("; "), format!("delete table {table}"));
        let first = add.clone();
        joined(hosts.network.on(number, move || nft(&first)))?;
        let (stop, stopped) = mpsc::channel();
        let thread = hosts.network.on(number, move || {
            let mut is_installed = true;
            while stopped.recv_timeout(FLAP) == Err(RecvTimeoutError::Timeout) {
                if matches!(fault, Fault::Flapping(_)) {
                    nft(if is_installed { &delete } else { &add })?;
                    is_installed = !is_installed;
                }
            }
            if is_installed { nft(&delete) } else { Ok(()) }
        });
        Ok(Some(Self { stop, thread }))
    }

    pub(super) fn remove(self) -> Result<()> {
        drop(self.stop);
        joined(self.thread)
    }
}

/// A host, and the arriving packets that it drops.
fn dropped(fault: Fault) -> Option<(u8, Vec<String>)> {
    let others = format!("!= {}", address(OPERATOR));
    let tcp = |source: &str, ends: &[&str], ports: Ports| {
        let ports = if ports == Ports::Peer { "2380" } else { "2378-2380" };
        Vec::from_iter(ends.iter().map(|end| format!("ip saddr {source} tcp {end} {ports}")))
    };
    let both = ["dport", "sport"];
    Some(match fault {
        Fault::OneWay(from, to, ports) => (to, tcp(&address(from), &["dport"], ports)),
        Fault::Apart(one, other, ports) => (other, tcp(&address(one), &both, ports)),
        Fault::Isolated(number, ports) => (number, tcp(&others, &both, ports)),
        Fault::Flapping(number) => (number, tcp(&others, &both, Ports::All)),
        Fault::Loss(number, percent) => {
            (number, vec![format!("ip saddr {others} numgen random mod 100 < {percent}")])
        }
        Fault::HungNode(_) | Fault::HungAgent(_) => return None,
    })
}

#[expect(clippy::disallowed_methods, reason = "the tests set up their own network")]
fn nft(commands: &str) -> Result<()> {
    let output = Command::new("nft")
        .arg(commands)
        .env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin")
        .output()
        .map_err(|error| skip::unavailable(format!("nft (package nftables): {error}")))?;
    ensure!(output.status.success(), "nft {commands}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
