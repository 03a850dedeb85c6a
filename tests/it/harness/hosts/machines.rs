//! Hosts that share only the network. Each has its own `/etc`, including `/etc/hosts`, and its own
//! data disk.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use super::Hosts;
use crate::harness::netns;

pub(super) const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A machine's private bind mounts, as pairs of source and mount point.
#[derive(Debug, Default)]
pub(super) struct Machine(Vec<(PathBuf, PathBuf)>);

impl Machine {
    /// Applies the mounts to this thread and its child processes.
    pub(super) fn enter(&self) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let dirs: Vec<(&Path, &Path)> =
            self.0.iter().map(|(own, path)| (own.as_path(), path.as_path())).collect();
        netns::with_own(&dirs)
    }
}

impl Hosts {
    /// Creates isolated hosts without starting agents or writing a spec.
    pub(crate) fn apart(count: u8, spare: u8) -> Result<Self> {
        let mut hosts = Self::without_agents(count, spare)?;
        hosts.are_apart = true;
        Ok(hosts)
    }

    /// Creates isolated hosts with agents, and applies a spec that includes `extra`.
    pub(crate) fn formed_apart(count: u8, spare: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::apart(count, spare)?;
        hosts.write_spec(extra)?;
        for number in hosts.all.clone() {
            hosts.start_agent(number)?;
        }
        hosts.apply()?;
        Ok(hosts)
    }

    /// As [`Hosts::formed_apart`], with another program for the nodes and no spare host.
    pub(crate) fn formed_apart_of(binary: PathBuf, count: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::apart(count, 0)?;
        hosts.binary = Some(binary);
        hosts.write_spec(extra)?;
        for number in hosts.all.clone() {
            hosts.start_agent(number)?;
        }
        hosts.apply()?;
        Ok(hosts)
    }

    /// Creates isolated hosts with certificates, and names that resolve only to IPv6 addresses.
    pub(crate) fn by_name(count: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::apart(count, 0)?;
        hosts.network.give(
            super::OPERATOR,
            None,
            &format!("{}/64", address_v6(super::OPERATOR)),
        )?;
        for number in hosts.all.clone() {
            hosts.network.give(number, None, &format!("{}/64", address_v6(number)))?;
            hosts.names.insert(number, format!("db{number}.test"));
        }
        hosts
            .call_by_names(&hosts.all.clone().into_iter().map(|it| (it, it)).collect::<Vec<_>>())?;
        hosts.certified(extra)
    }

    /// Points the hosts' names at these addresses, on all machines.
    #[expect(clippy::disallowed_methods, reason = "simulates an edit of /etc/hosts")]
    pub(crate) fn call_by_names(&self, addresses: &[(u8, u8)]) -> Result<()> {
        let mut text = "127.0.0.1 localhost\n".to_owned();
        for (number, at) in addresses {
            writeln!(text, "{} {}", address_v6(*at), self.host(*number))?;
        }
        for machine in self.all.iter().chain(&[super::OPERATOR]) {
            // Write in place, because the directory is mounted and the file may be open.
            fs::write(self.own_etc(*machine)?.join("hosts"), &text)?;
        }
        Ok(())
    }

    /// The machine's `/etc`, with the files needed to resolve users and host names.
    pub(crate) fn own_etc(&self, number: u8) -> Result<PathBuf> {
        let etc = self.root.path().join(format!("etc{number}"));
        if !etc.exists() {
            fs::create_dir_all(&etc)?;
            for name in ["passwd", "group", "nsswitch.conf", "ld.so.cache", "hosts"] {
                if Path::new("/etc").join(name).exists() {
                    fs::copy(Path::new("/etc").join(name), etc.join(name)).context(name)?;
                }
            }
        }
        Ok(etc)
    }

    /// The machine's data disk, seen from outside.
    pub(crate) fn disk_of(&self, number: u8) -> PathBuf {
        self.root.path().join(format!("disk{number}"))
    }

    pub(super) fn machine(&self, number: u8) -> Result<Machine> {
        if self.production.is_some() {
            return self.production_mounts(number).map(Machine);
        }
        if !self.are_apart {
            return Ok(Machine::default());
        }
        let (path, own) = (self.root.path().join("data"), self.disk_of(number));
        fs::create_dir_all(&path)?;
        fs::create_dir_all(&own)?;
        let mut own = vec![(self.own_etc(number)?, "/etc".into()), (own, path)];
        // Hide the real machine's systemd from the simulated ones.
        let systemd = Path::new("/run/systemd");
        if systemd.exists() {
            let none = self.root.path().join("no-systemd");
            fs::create_dir_all(&none)?;
            own.push((none, systemd.into()));
        }
        Ok(Machine(own))
    }

    pub(super) fn boot_id(&self, number: u8) -> PathBuf {
        self.root.path().join(format!("boot{number}"))
    }

    #[expect(clippy::disallowed_methods, reason = "simulates the kernel")]
    pub(super) fn new_boot_id(&self, number: u8) -> Result<()> {
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
        fs::write(self.boot_id(number), id).context("write a boot ID")
    }
}

/// A host's IPv6 address.
pub(crate) fn address_v6(number: u8) -> String {
    format!("fd00:34::{number}")
}
