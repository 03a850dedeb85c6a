//! Injects and lifts host faults.

use std::{fs, os::unix::fs::FileExt, path::Path};

use anyhow::{Context, Result};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::Case;
use crate::{
    harness::{hosts::Hosts, mount::SmallDisk},
    multi_host::disaster::{damage, damage_store, wipe},
};

/// A fault on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL for its node.
    Killed,
    /// SIGSTOP for its node, and SIGCONT later.
    Frozen,
    /// Its data dir is emptied.
    Wiped,
    LogDamaged,
    StoreDamaged,
    /// The disk is temporarily full.
    DiskFull,
    /// The agent and the node are temporarily off.
    Off,
    /// The host is temporarily disconnected.
    Cut,
}

impl Fault {
    pub(super) const ALL: [Self; 8] = [
        Self::Killed,
        Self::Frozen,
        Self::Wiped,
        Self::LogDamaged,
        Self::StoreDamaged,
        Self::DiskFull,
        Self::Off,
        Self::Cut,
    ];
}

/// Enough for the WAL, its spare segment and the store.
const DISK: &str = "300m";
const FILLER: &str = "filler";

/// The faults of a case, and the state needed to lift the transient ones.
#[derive(Debug)]
pub(super) struct Injected {
    victims: Vec<(u8, Fault)>,
    frozen: Vec<Pid>,
    _disks: Vec<SmallDisk>,
}

impl Injected {
    /// Mounts a small disk for each host that gets a `DiskFull` fault.
    pub(super) fn prepare(hosts: &mut Hosts, case: &Case) -> Result<Self> {
        let victims =
            hosts.numbers.iter().zip(case).filter_map(|(number, fault)| Some((*number, (*fault)?)));
        let victims: Vec<(u8, Fault)> = victims.collect();
        let full = victims.iter().filter(|(_, fault)| *fault == Fault::DiskFull);
        let disks = full.map(|(number, _)| hosts.mount_data_disk(*number, DISK));
        let disks = disks.collect::<Result<_>>()?;
        Ok(Self { victims, frozen: Vec::new(), _disks: disks })
    }

    /// Injects all faults, as nearly simultaneously as possible.
    pub(super) fn inject(&mut self, hosts: &mut Hosts) -> Result<()> {
        let mut nodes = Vec::new();
        for (number, fault) in &self.victims {
            nodes.push((*number, *fault, Pid::from_raw(hosts.node_pid(*number)?)));
        }
        for (number, fault, node) in nodes {
            let dir = hosts.data_dir(number);
            match fault {
                Fault::Killed => kill(node, Signal::SIGKILL)?,
                Fault::Frozen => {
                    kill(node, Signal::SIGSTOP)?;
                    self.frozen.push(node);
                }
                Fault::Wiped | Fault::LogDamaged | Fault::StoreDamaged => {
                    // Frozen first, so that the node is not restarted before the damage is done.
                    kill(node, Signal::SIGSTOP)?;
                    match fault {
                        Fault::Wiped => wipe(&dir)?,
                        Fault::LogDamaged => damage(&dir)?,
                        _ if dir.join("member/kv").exists() => damage_store(&dir)?,
                        _ => damage_stock_store(&dir)?,
                    }
                    kill(node, Signal::SIGKILL)?;
                }
                Fault::DiskFull => fill(&dir)?,
                Fault::Off => hosts.power_off(number)?,
                Fault::Cut => hosts.network.cut(number)?,
            }
        }
        Ok(())
    }

    /// Lifts the transient faults.
    pub(super) fn lift(&mut self, hosts: &mut Hosts) -> Result<()> {
        for node in self.frozen.drain(..) {
            // Its agent may have killed it.
            kill(node, Signal::SIGCONT).unwrap_or_default();
        }
        for (number, fault) in &self.victims {
            match fault {
                Fault::DiskFull => fs::remove_file(hosts.data_dir(*number).join(FILLER))
                    .context("restore the disk space")?,
                Fault::Off => hosts.start_agent(*number)?,
                Fault::Cut => hosts.network.heal(*number)?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Overwrites every page of a stock etcd's database except the two meta pages.
fn damage_stock_store(dir: &Path) -> Result<()> {
    let file = fs::OpenOptions::new().write(true).open(dir.join("member/snap/db"))?;
    let pages = usize::try_from(file.metadata()?.len())?.saturating_sub(8192);
    Ok(file.write_all_at(&vec![0x5a; pages], 8192)?)
}

fn fill(dir: &Path) -> Result<()> {
    let file = fs::File::create(dir.join(FILLER))?;
    let chunk = vec![1; 64 * 1024];
    let mut at = 0;
    while file.write_at(&chunk, at).is_ok_and(|written| written == chunk.len()) {
        at += 64 * 1024;
    }
    Ok(())
}
