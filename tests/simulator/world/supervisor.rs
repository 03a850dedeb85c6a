//! Models how node processes start, and how a running agent restarts them and updates their fences.

use lineage::Fence;
use plan::DataDir;
use rand::RngExt as _;
use spec::{Launch, Lineage};
use tokio::time::Instant;

use super::World;
use crate::{
    etcd::FIRST_ENTRY,
    node::{BAD_SETTING, Link, MemberData, MemberRecord, ProcessState, setting},
};

impl World {
    /// Starts a process, unless its member record forbids that.
    pub(crate) fn launch(
        &mut self,
        index: usize,
        launch: Launch,
        lineage: &Lineage,
    ) -> Result<(), host::BoxError> {
        let until = Instant::now() + self.duration(50..600);
        let (node, epoch) = (&mut self.nodes[index], lineage.epoch);
        let (cluster, member) = lineage.member(&node.name).ok_or("the node is not a member")?;
        let fence = node.fence.get_or_insert_with(|| Fence::new(lineage.uuid, epoch));
        fence.permits(&lineage.identity())?;
        if let state @ (DataDir::Emptied | DataDir::Stale) = node.data_dir(epoch) {
            return Err(format!("the member record rejects the data directory: {state:?}").into());
        }
        node.record.get_or_insert_with(MemberRecord::default).epoch = epoch;
        node.identity = Some(MemberData { epoch, cluster, member, last: FIRST_ENTRY });
        (node.launch, node.process) = (Some(launch), ProcessState::Starting { until });
        (node.was_ready, node.has_run_since_boot) = (false, true);
        node.pid += 1;
        node.started = Some(Instant::now());
        Ok(())
    }

    pub(crate) fn power_off(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.crash();
        // The next agent decides whether the reboot has ended the drain.
        if node.process == ProcessState::Stopped
            && node.launch.is_some()
            && self.log.state_at(node.applied).is_drained(&node.name)
        {
            node.process = ProcessState::BackingOff { until: Instant::now() };
        }
        (node.link, node.has_run_since_boot) = (Link::PoweredOff, false);
        node.last_fault = Some(Instant::now());
        node.boots += 1;
        if let Some(storage) = &self.storage {
            storage.disks[index].cut_power(self.rng.random());
        }
        self.crash_agent(index);
        self.step();
    }

    pub(super) fn supervise(&mut self, index: usize) {
        match self.nodes[index].process {
            ProcessState::Starting { until } if until <= Instant::now() => self.finish_start(index),
            ProcessState::BackingOff { until }
                if until <= Instant::now() && self.agents.contains_key(&index) =>
            {
                self.restart(index);
            }
            _ => {}
        }
    }

    fn finish_start(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let (launch, identity) = (node.launch.as_ref().unwrap(), node.identity.unwrap());
        let generation = &self.generations[&identity.epoch];
        let is_new = launch.environment["ETCD_INITIAL_CLUSTER_STATE"] == "new";
        let can_join = node.link == Link::Connected
            && generation.leader.is_some()
            && generation.member(identity.member).is_some_and(|it| it.client_urls.is_empty());
        if setting(launch) == BAD_SETTING || node.disk.member.is_none() && !is_new && !can_join {
            return node.crash();
        }
        node.disk.member.get_or_insert(identity);
        node.process = ProcessState::Running;
        let record = node.record.as_mut().expect("a start creates the record");
        record.had_data = true;
        if record.configurations.is_empty() {
            record.configurations.push(generation.configurations[0].clone());
        }
    }

    fn restart(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let state = self.log.state_at(node.applied).clone();
        node.process = ProcessState::Stopped;
        if state.is_desired_in_boot(&node.name, Some(&node.boot_id())) && node.disk.member.is_some()
        {
            let launch = state.goes_back_to(&node.name).or(node.launch.as_ref()).unwrap().clone();
            if let Err(refusal) = self.launch(index, launch, state.lineage().unwrap()) {
                self.note(format_args!("n{} is not restarted: {refusal}", index + 1));
            }
        }
    }

    pub(crate) fn follow_fence(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(fence) = node.fence.as_mut().filter(|_| self.agents.contains_key(&index)) else {
            return;
        };
        if let Some(next) =
            host::machine::next_fence(fence, self.log.state_at(node.applied), &node.name)
        {
            if next.lineage != fence.lineage {
                node.process = ProcessState::Stopped;
            }
            *fence = next;
        }
    }
}
