//! The local part of `[recovery] boot-check`: whether a node has run since the boot, and the
//! highest known epoch.
//!
//! After a reboot the agent keeps its nodes stopped until it is sure that it missed no recovery. A
//! machine that was rolled back as a whole, agent and data, cannot detect that locally (R17,
//! docs/internals/decisions/0008-holes-the-model-found.md).

use std::sync::{OnceLock, atomic::Ordering};

use disk::FactCache;
use lineage::Fence;
use records::{Record as NodeRecord, record_dir};
use supervise::{NodeDir, Record, process::ProcessId};

use crate::host::{Host, HostSettings};

impl Host {
    /// Returns the reason if the boot check still keeps this host's nodes stopped.
    pub fn held_back(&self) -> Option<String> {
        let check = &self.boot_check;
        if check.has_passed.load(Ordering::Acquire) {
            return None;
        }
        if !self.must_ask() {
            check.pass();
            return None;
        }
        let obstacle = check.obstacle.lock();
        let why =
            if obstacle.is_empty() { "waiting for the other agents to respond" } else { &obstacle };
        Some(format!(
            "the host has rebooted, and `[recovery] boot-check` has not passed: {why}. To start the node anyway, disable `boot-check` and run `etcd-manager apply`"
        ))
    }

    /// The check applies only after a reboot, and only if there are other hosts to ask.
    fn must_ask(&self) -> bool {
        self.name().is_some()
            && matches!(self.spec(), Ok(Some(spec)) if spec.recovery.boot_check)
            && self.has_run_since_boot() == Some(false)
    }

    /// Whether a node of this host has run since the boot, which proves that its records are
    /// current. `None` if no run is recorded.
    pub fn has_run_since_boot(&self) -> Option<bool> {
        static OWN: OnceLock<ProcessId> = OnceLock::new();
        let own = OWN.get().or_else(|| {
            let found = ProcessId::of(i32::try_from(std::process::id()).ok()?).ok()?;
            Some(OWN.get_or_init(|| found))
        })?;
        let processes = self.last_processes();
        (!processes.is_empty()).then(|| processes.iter().any(|process| process.boot == own.boot))
    }

    /// Whether a node of this host is running, including one that an earlier agent started.
    pub fn runs_a_node(&self) -> bool {
        self.last_processes().iter().any(|process| process.is_alive().unwrap_or(true))
    }

    /// The last recorded process of each node of this host.
    fn last_processes(&self) -> Vec<ProcessId> {
        static PROCESSES: FactCache<(), ProcessId> = FactCache::new();
        let nodes = self.own_nodes().into_iter();
        let runs = nodes.filter_map(|name| {
            let dir = NodeDir::of(&self.settings.state_dir, &name);
            let read = || match dir.run(&*self.settings.disk) {
                Record::Known(run) => Ok(run.process),
                Record::Absent | Record::Unreadable(_) => Err(()),
            };
            PROCESSES.get(vec![dir.run_file()], (), self.settings.clock.wall(), read).ok()
        });
        runs.collect()
    }

    /// The highest epoch that this host has promised, or knows to be used.
    pub fn known_epoch(&self) -> u64 {
        let state = self.control.state();
        let HostSettings { disk, records, .. } = &self.settings;
        let promised = state.lineage().into_iter().flat_map(|lineage| {
            self.own_nodes().into_iter().filter_map(|name| {
                let dir = record_dir(records, lineage.uuid, &name).ok()?;
                let fence =
                    NodeRecord::open_read_only(disk.clone(), &dir).read::<Fence>().ok()??;
                Some(fence.promised.epoch.max(fence.lineage).get())
            })
        });
        promised.chain([state.next_epoch().get() - 1]).max().unwrap_or(0)
    }

    fn own_nodes(&self) -> Vec<String> {
        let own = self.name();
        let state = self.control.state();
        let nodes = state.nodes.iter().filter(|(_, record)| record.host.as_deref() == own);
        nodes.map(|(name, _)| name.clone()).collect()
    }
}
