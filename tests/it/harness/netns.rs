//! Simulates hosts 10.0.34.N as network namespaces. Their bridge has its own namespace, so the real
//! machine gets no address or route. Requires root and `ip`.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::Path,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{skip, switch::Switch, wait};

static MADE: AtomicU32 = AtomicU32::new(0);

/// The namespaces of one test. Dropping this deletes them.
#[derive(Debug)]
pub(crate) struct Network {
    prefix: String,
    hosts: Vec<u8>,
    switch: Option<Switch>,
}

impl Network {
    /// Creates a bridge and these hosts. Host N has the address 10.0.34.N.
    ///
    /// # Errors
    /// Without root or `ip`.
    pub(crate) fn new(hosts: &[u8]) -> Result<Self> {
        skip::unless_root()?;
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("em{}-{number}", std::process::id());
        let mut network = Self { prefix, hosts: Vec::new(), switch: None };
        let bridge = network.bridge_namespace();
        ip(&["netns", "add", &bridge])?;
        ip(&["-n", &bridge, "link", "add", "br0", "up", "type", "bridge"])?;
        for host in hosts {
            network.add(*host)?;
        }
        Ok(network)
    }

    /// Creates another host.
    pub(crate) fn add(&mut self, host: u8) -> Result<()> {
        self.hosts.push(host);
        let (name, port, bridge) = (self.name(host), format!("v{host}"), self.bridge_namespace());
        ip(&["netns", "add", &name])?;
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&[
            "-n", &name, "link", "add", "eth0", "type", "veth", "peer", "name", &port, "netns",
            &bridge,
        ])?;
        ip(&["-n", &name, "addr", "add", &format!("{}/24", address(host)), "dev", "eth0"])?;
        ip(&["-n", &name, "link", "set", "eth0", "up"])?;
        ip(&["-n", &bridge, "link", "set", &port, "master", "br0", "up"])?;
        self.switch.clone().map_or(Ok(()), |switch| self.attach(host, switch))
    }

    /// The switch that delays and counts traffic. The first call moves all hosts to it from the
    /// kernel's bridge, which is cheaper. Open connections survive that.
    pub(crate) fn switch(&mut self) -> Result<Switch> {
        if let Some(switch) = &self.switch {
            return Ok(switch.clone());
        }
        let switch = self.switch.insert(Switch::start()).clone();
        self.hosts.iter().try_for_each(|host| self.attach(*host, switch.clone()))?;
        Ok(switch)
    }

    fn attach(&self, host: u8, switch: Switch) -> Result<()> {
        // Common distributions use CUBIC, which fills queues. This machine's default may not.
        let (name, subnet) = (self.name(host), format!("{}/24", address(0)));
        ip(&["-n", &name, "route", "replace", &subnet, "dev", "eth0", "congctl", "cubic"])?;
        joined(spawn_in(self.bridge_namespace(), move || {
            let [bridge, tap, port] = ["b", "t", "v"].map(|kind| format!("{kind}{host}"));
            switch.attach(host, &tap)?;
            ip(&["link", "add", &bridge, "up", "type", "bridge"])?;
            ip(&["link", "set", &tap, "master", &bridge, "txqueuelen", "10000", "up"])?;
            ip(&["link", "set", &port, "master", &bridge])
        }))
    }

    /// Name of a host's namespace.
    pub(crate) fn name(&self, host: u8) -> String {
        format!("{}-{host}", self.prefix)
    }

    fn bridge_namespace(&self) -> String {
        format!("{}-sw", self.prefix)
    }

    /// Disconnects a host from the network.
    pub(crate) fn cut(&self, host: u8) -> Result<()> {
        ip(&["-n", &self.bridge_namespace(), "link", "set", &format!("v{host}"), "down"])
    }

    /// Reconnects a host.
    pub(crate) fn heal(&self, host: u8) -> Result<()> {
        ip(&["-n", &self.bridge_namespace(), "link", "set", &format!("v{host}"), "up"])
    }

    /// Blocks traffic between two hosts. Other hosts still reach both.
    pub(crate) fn part(&self, one: u8, other: u8) -> Result<()> {
        ip(&["-n", &self.name(one), "route", "add", "blackhole", &address(other)])
    }

    /// Undoes [`Network::part`].
    pub(crate) fn join(&self, one: u8, other: u8) -> Result<()> {
        ip(&["-n", &self.name(one), "route", "del", "blackhole", &address(other)])
    }

    /// Adds the address `next` to a host, after removing `gone` if given.
    pub(crate) fn give(&self, host: u8, gone: Option<&str>, next: &str) -> Result<()> {
        let name = self.name(host);
        if let Some(gone) = gone {
            ip(&["-n", &name, "addr", "del", gone, "dev", "eth0"])?;
        }
        // Skip duplicate address detection, which would delay an IPv6 address.
        let nodad = next.contains("::").then_some("nodad");
        ip(&[&["-n", &name, "addr", "add", next, "dev", "eth0"][..], nodad.as_slice()].concat())
    }

    /// The processes in a host's namespace.
    pub(crate) fn processes(&self, host: u8) -> Result<Vec<i32>> {
        let identity = |path: &str| fs::metadata(path).map(|it| (it.dev(), it.ino()));
        let namespace = identity(&format!("/run/netns/{}", self.name(host)))?;
        let entries = fs::read_dir("/proc")?.flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        let is_inside =
            |pid: &i32| identity(&format!("/proc/{pid}/ns/net")).is_ok_and(|it| it == namespace);
        Ok(pids.filter(is_inside).collect())
    }

    /// Kills every process in a host's namespace. All are stopped first, so that none records the
    /// exit of another.
    pub(crate) fn kill_processes(&self, host: u8) -> Result<()> {
        wait::until_blocking(Duration::from_secs(20), "the host's processes have exited", || {
            let pids = self.processes(host)?;
            for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
                for pid in &pids {
                    kill(Pid::from_raw(*pid), signal).unwrap_or_default();
                }
            }
            ensure!(pids.is_empty(), "{pids:?}");
            Ok(())
        })
    }

    /// Runs `work` on a new thread in a host's namespace. Its child processes inherit the
    /// namespace.
    pub(crate) fn on<T: Send + 'static>(
        &self,
        host: u8,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> thread::JoinHandle<Result<T>> {
        spawn_in(self.name(host), work)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in &self.hosts {
            drop(ip(&["netns", "del", &self.name(*host)]));
        }
        drop(ip(&["netns", "del", &self.bridge_namespace()]));
    }
}

/// Moves this thread into a network namespace.
pub(crate) fn enter(namespace: &str) -> Result<()> {
    let path = format!("/run/netns/{namespace}");
    Ok(setns(File::open(&path).context(path)?, CloneFlags::CLONE_NEWNET)?)
}

fn spawn_in<T: Send + 'static>(
    namespace: String,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> thread::JoinHandle<Result<T>> {
    thread::spawn(move || enter(&namespace).and_then(|()| work()))
}

/// Joins a thread and returns its result. A panic becomes an error.
pub(crate) fn joined<T>(thread: thread::JoinHandle<Result<T>>) -> Result<T> {
    thread.join().map_err(|_panic| anyhow!("a thread of the test panicked"))?
}

/// Bind-mounts each source on its mount point, for this thread and its child processes only.
pub(crate) fn with_own(dirs: &[(&Path, &Path)]) -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>)?;
    for (own, path) in dirs {
        mount(Some(*own), *path, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
            .with_context(|| format!("{} on {}", own.display(), path.display()))?;
    }
    Ok(())
}

/// Address of a host.
pub(crate) fn address(host: u8) -> String {
    format!("10.0.34.{host}")
}

#[expect(clippy::disallowed_methods, reason = "the tests set up their own network")]
fn ip(arguments: &[&str]) -> Result<()> {
    let output = Command::new("ip")
        .args(arguments)
        .env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin")
        .output()
        .map_err(|error| skip::unavailable(format!("cannot run ip (package iproute2): {error}")))?;
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "ip {arguments:?}: {printed}");
    Ok(())
}
