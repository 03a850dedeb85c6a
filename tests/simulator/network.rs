//! Calls from an agent to other agents and to etcd, with delays, partitions and lost responses.

use std::sync::Arc;

use agent::assembly::{AgentHandle, Network};
use base::MemberId;
use client::{ClientError, Member};
use host::{HostFacts, MembershipClient, PreparationReport, VoterPreview};
use rand::RngExt as _;
use tokio::time::{Duration, sleep};
use tonic::{Status, transport::Channel};
use wire::agentpb::{BackupLocation, GreetResponse, LookRequest, PrepareDataRequest};

use super::{
    connections,
    etcd::new_member,
    other_files::OtherHostFiles,
    ports::Port,
    world::{SharedWorld, World, delay},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct AgentNetwork {
    pub(super) world: SharedWorld,
    pub(super) from: usize,
}

impl AgentNetwork {
    /// Runs `handler` against the agent on `host`.
    async fn call<T, F>(
        &self,
        host: &str,
        handler: impl FnOnce(AgentHandle) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let to = self.world.lock().index_of(host);
        if !self.world.lock().can_reach(self.from, to) {
            sleep(CONNECT_TIMEOUT).await;
            return Err(Status::unknown(format!("no connection within {CONNECT_TIMEOUT:?}")));
        }
        let closed = || Status::unknown("connection closed");
        let agent =
            self.world.lock().agents.get(&to).map(|it| (it.handle.clone(), it.crashed.clone()));
        let (agent, crashed) = agent.ok_or_else(closed)?;
        let response = Box::pin(handler(agent)).await;
        if crashed.is_cancelled() { Err(closed()) } else { response }
    }
}

#[tonic::async_trait]
impl Network for AgentNetwork {
    fn channel(&self, host: &str, is_patient: bool) -> Channel {
        let (to, port) = (
            self.world.lock().index_of(host),
            if is_patient { Port::PatientAgent } else { Port::Agent },
        );
        connections::channel(&self.world, (self.from, to, port))
    }

    fn objects(&self) -> Arc<dyn bucket::Objects> {
        Arc::new(self.world.lock().storage().bucket_from(self.from))
    }

    fn files(&self, location: &BackupLocation) -> Arc<dyn backup::RemoteFiles> {
        Arc::new(OtherHostFiles {
            world: self.world.clone(),
            from: self.from,
            listed: location.clone(),
        })
    }

    async fn handshake(&self, host: &str) -> Result<GreetResponse, Status> {
        self.call(host, |peer| async move { Ok(peer.handshake().await) }).await
    }

    async fn observe(
        &self,
        host: &str,
        request: LookRequest,
    ) -> Result<(HostFacts, (u64, u64)), Status> {
        self.call(host, |peer| async move { peer.observe(request).await }).await
    }

    async fn prepare_data(
        &self,
        host: &str,
        request: PrepareDataRequest,
    ) -> Result<PreparationReport, Status> {
        self.call(host, |peer| async move { peer.prepare_data(request).await }).await
    }

    async fn witness(&self, host: &str) -> Result<Vec<VoterPreview>, Status> {
        self.call(host, |peer| async move {
            host::preview_voters(peer.host())
                .await
                .map_err(|error| Status::unknown(error.to_string()))
        })
        .await
    }
}

pub(super) struct EtcdClient {
    pub(super) world: SharedWorld,
    pub(super) from: usize,
    /// Node names.
    pub(super) endpoints: Vec<String>,
}

fn refused(message: &str) -> ClientError {
    ClientError::Refused {
        call: "membership",
        endpoint: "etcd".to_owned(),
        code: tonic::Code::FailedPrecondition,
        message: format!("etcdserver: {message}"),
    }
}

fn position(members: &[Member], id: MemberId) -> Result<usize, ClientError> {
    members.iter().position(|it| it.id == id).ok_or_else(|| refused("member not found"))
}

impl EtcdClient {
    /// Carries a request or a response. Fails unless an endpoint serves.
    async fn transmit(&self) -> Result<(), ClientError> {
        delay(&self.world, 5..150).await;
        let world = self.world.lock();
        let serves = (0..world.nodes.len()).any(|it| {
            self.endpoints.contains(&world.nodes[it].name)
                && world.can_reach(self.from, it)
                && world.serving(it).is_some()
        });
        if serves { Ok(()) } else { Err(refused("unavailable")) }
    }

    /// Edits the member list. Unlike etcd, the model has no strict reconfiguration check that could hide an unsafe request.
    async fn change(
        &self,
        edit: impl FnOnce(&World, &mut Vec<Member>) -> Result<(), ClientError>,
    ) -> Result<Vec<Member>, ClientError> {
        self.transmit().await?;
        let members = {
            let world = &mut *self.world.lock();
            let mut members = world.etcd().members.clone();
            edit(world, &mut members)?;
            let names: Vec<_> = members.iter().map(|it| (&it.name, it.is_learner)).collect();
            world.note(format_args!(
                "agent {} changes the members (name, learner) to {names:?}",
                self.from + 1
            ));
            let etcd = world.generations.values_mut().next_back().unwrap();
            etcd.members.clone_from(&members);
            etcd.commit_configuration();
            etcd.replicate(&mut world.nodes);
            world.step();
            members
        };
        self.transmit().await.map(|()| members)
    }
}

#[tonic::async_trait]
impl MembershipClient for EtcdClient {
    async fn member_list(&self) -> Result<Vec<Member>, ClientError> {
        self.transmit().await?;
        Ok(self.world.lock().etcd().members.clone())
    }

    async fn member_add_learner(
        &self,
        peer_urls: &[String],
    ) -> Result<(MemberId, Vec<Member>), ClientError> {
        let id = MemberId::new(self.world.lock().rng.random());
        let members = self.change(|world, members| {
            if members.iter().any(|it| it.peer_urls == peer_urls) {
                return Err(refused("Peer URLs already exists"));
            }
            world.check_growth(id);
            members.push(new_member(id, peer_urls));
            Ok(())
        });
        Ok((id, members.await?))
    }

    async fn member_promote(&self, member: MemberId) -> Result<(), ClientError> {
        let changed = self.change(|world, members| {
            let position = position(members, member)?;
            let is_in_sync =
                world.nodes.iter().any(|it| it.holds(member) && it.active_member().is_some());
            if !members[position].is_learner || !is_in_sync {
                return Err(refused("not promotable"));
            }
            world.check_growth(member);
            members[position].is_learner = false;
            Ok(())
        });
        changed.await.map(drop)
    }

    async fn member_remove(&self, member: MemberId) -> Result<(), ClientError> {
        let changed = self.change(|world, members| {
            members.remove(position(members, member)?);
            world.check_removal(member);
            Ok(())
        });
        changed.await.map(drop)
    }

    async fn member_update(&self, member: MemberId, urls: &[String]) -> Result<(), ClientError> {
        panic!("no schedule changes peer URLs, but member {member} is given {urls:?}");
    }
}
