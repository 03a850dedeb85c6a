//! Connects an agent's `Host` to its fake node.

mod facts;
mod salvage;
mod tasks;

use std::{
    io,
    path::Path,
    sync::{Arc, Weak},
};

use base::{ClusterId, Epoch, MemberId, versions::Release};
use client::{Client, ClientError, ClientOptions};
use control::{Control, Entry, Task};
use host::{BoxError, Host, HostFacts, MembershipClient, Restored, machine::Machine};
use lineage::{Attestation, Blueprint, FenceRequest};
use rand::RngExt as _;
use spec::Launch;
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    connections, etcd_server,
    network::EtcdClient,
    node::ProcessState,
    ports::Port,
    world::{SharedWorld, delay},
};

#[derive(Debug)]
pub(super) struct FakeMachine {
    pub(super) world: SharedWorld,
    pub(super) index: usize,
    pub(super) boot_id: String,
    pub(super) host: Weak<Host>,
    pub(super) control: Control,
}

impl FakeMachine {
    fn host(&self) -> Arc<Host> {
        self.host.upgrade().expect("only the host calls its machine")
    }
}

#[tonic::async_trait]
impl Machine for FakeMachine {
    async fn observe(&self) -> HostFacts {
        let facts = self.facts();
        delay(&self.world, 5..80).await;
        facts
    }

    async fn perform(&self, _node: &str, task: &Task) -> Result<String, BoxError> {
        delay(&self.world, 5..300).await;
        let mut output = self.run_task(task)?;
        if let Task::Image { attempt, choice } = task
            && !choice.is_of_snapshot()
            && self.world.lock().storage.is_some()
        {
            let image = Box::pin(self.salvage(*attempt, choice.lineage.epoch)).await?;
            output.text = serde_json::to_string(&image)?;
        }
        self.world.lock().step();
        if let Some(entry) = output.entry {
            self.control.commit(Entry::Recovery(entry)).await?;
        }
        Ok(output.text)
    }

    fn preview(
        &self,
        member: MemberId,
        request: &FenceRequest,
    ) -> (Result<Attestation, String>, Option<Epoch>) {
        let node = &self.world.lock().nodes[self.index];
        let epoch = node.fence.as_ref().map(|it| it.promised.epoch.max(it.lineage));
        (node.attest(member, request).map_err(|refusal| refusal.to_string()), epoch)
    }

    fn client_of(&self, members: &[Launch], options: ClientOptions) -> Option<Client> {
        self.world.lock().storage.as_ref()?;
        let channels = members.iter().map(|launch| {
            let name = &launch.environment["ETCD_NAME"];
            let to = self.world.lock().nodes.iter().position(|it| it.name == *name).unwrap();
            (name.clone(), connections::channel(&self.world, (self.index, to, Port::Etcd)))
        });
        Some(Client::on_channels(channels, options))
    }

    async fn try_backup(
        &self,
        snapshot: &Path,
        revision: i64,
        compacted: i64,
    ) -> io::Result<Restored> {
        delay(&self.world, 100..2000).await;
        let disk = self.host().settings.disk.clone();
        let restored = etcd_server::test_member(&*disk, snapshot, revision, compacted)?;
        let mut world = self.world.lock();
        if world.storage().promises.fails_tests {
            world.coverage.insert("test restore without keys");
            return Ok(Restored { keys: Err(ClientError::NoEndpoints), ..restored });
        }
        // The check of the deltas is no test of a backup.
        if restored.store.revision == revision && compacted < 0 {
            world.storage().promises.tested.insert(revision);
        }
        Ok(restored)
    }

    fn image_facts(&self, snapshot: &Path) -> host::ImageFacts {
        self.world.lock().image_facts(self.index, snapshot)
    }

    fn membership_client(&self, members: &[Launch]) -> Box<dyn MembershipClient> {
        let endpoints = members.iter().map(|it| it.environment["ETCD_NAME"].clone()).collect();
        Box::new(EtcdClient { world: self.world.clone(), from: self.index, endpoints })
    }

    fn transfer_leadership(&self, leader: &Launch, target: MemberId) -> Result<(), BoxError> {
        let mut world = self.world.lock();
        let from = world.nodes.iter().position(|it| it.name == leader.environment["ETCD_NAME"]);
        let from = from.filter(|it| world.can_reach(self.index, *it)).ok_or("unreachable")?;
        world.check_steering(self.index, from, target);
        world.move_leader(from, target)
    }

    async fn build_prepared(&self, blueprint: Option<&Blueprint>) {
        self.world.lock().nodes[self.index].preparation_steps += 1;
        delay(&self.world, 200..1000).await;
        let mut world = self.world.lock();
        world.nodes[self.index].disk.prepared = blueprint.cloned();
        world.log.changed.send_replace(());
    }

    fn cluster_release(&self) -> Option<Release> {
        Some(Release::V3_6)
    }

    fn node_names(&self) -> Vec<String> {
        let mut world = self.world.lock();
        // Each round of the reconciler calls this. A loop that never waits would stop simulated time.
        world.rounds_since_step += 1;
        assert!(world.rounds_since_step < 10_000, "the reconciler is in a busy loop");
        vec![world.nodes[self.index].name.clone()]
    }

    fn running_member(&self, _node: &str) -> Option<(ClusterId, MemberId)> {
        let node = &self.world.lock().nodes[self.index];
        node.disk.member.filter(|_| node.is_alive()).map(|it| (it.cluster, it.member))
    }

    fn reset_backoff(&self) {
        let mut world = self.world.lock();
        let node = &mut world.nodes[self.index];
        if let ProcessState::BackingOff { until } = &mut node.process {
            (*until, node.exits) = (Instant::now(), 0);
            world.step();
        }
    }

    fn boot_id(&self) -> String {
        self.boot_id.clone()
    }

    fn new_uuid(&self) -> Uuid {
        Uuid::from_u128(self.world.lock().rng.random())
    }
}
