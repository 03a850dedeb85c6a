//! The Maintenance service: status, alarms, hashes, snapshots, defragmentation, leader transfer and
//! downgrades.

use std::{pin::Pin, sync::Arc};

use base::{MemberId, versions::NodeVersion};
use futures::{Stream, StreamExt};
use state::{ApiError, Response as Applied};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use wire::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, InternalRaftRequest, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction, maintenance_server::Maintenance,
};

use super::{
    guard::{
        OnLearner, admit, admit_management, credentials, only_admin, only_admin_with_store_errors,
        only_authenticated,
    },
    status::{mismatch, refuse, refuse_as},
};
use crate::server::Server;

#[derive(Debug)]
pub(super) struct MaintenanceService {
    server: Arc<Server>,
}

impl MaintenanceService {
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server }
    }

    /// Formats an alarm as Go does, which adds a trailing space before 3.7.
    fn alarm_text(&self, alarm: &AlarmMember) -> String {
        let kind = AlarmType::try_from(alarm.alarm).unwrap_or_default();
        let member = if alarm.member_id == 0 {
            String::new()
        } else {
            format!("memberID:{} ", alarm.member_id)
        };
        let kind = match kind {
            AlarmType::None => String::new(),
            kind => format!("alarm:{} ", kind.as_str_name()),
        };
        let text = member + &kind;
        if self.server.version() < NodeVersion::V3_7 { text } else { text.trim_end().to_owned() }
    }

    fn status_now(&self) -> StatusResponse {
        let raft = self.server.raft_status();
        let sizes = self.server.backend().sizes();
        let mut errors = Vec::new();
        if raft.leader.is_none() {
            errors.push(ApiError::NoLeader.to_string());
        }
        errors.extend(self.server.alarms().list().iter().map(|alarm| self.alarm_text(alarm)));
        errors.extend(self.server.scrub_failure());
        let downgrade = self.server.membership().downgrade_target();
        StatusResponse {
            header: Some(self.server.header()),
            version: self.server.version().full().to_owned(),
            db_size: i64::try_from(sizes.total_bytes).unwrap_or(i64::MAX),
            leader: raft.leader.map_or(0, MemberId::get),
            raft_index: self.server.commit().get(),
            raft_term: raft.term.get(),
            raft_applied_index: self.server.applied().get(),
            errors,
            db_size_in_use: i64::try_from(sizes.in_use_bytes).unwrap_or(i64::MAX),
            is_learner: self.server.membership().is_learner(self.server.member_id()),
            storage_version: self.server.storage_version().unwrap_or_default(),
            db_size_quota: self.server.quota_bytes(),
            downgrade_info: Some(DowngradeInfo {
                enabled: downgrade.is_some(),
                target_version: downgrade.unwrap_or_default(),
            }),
        }
    }
}

type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    type SnapshotStream = SnapshotStream;

    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        admit_management(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        // Any user may list alarms, but only administrators may raise or disarm them.
        if request.get_ref().action == i32::from(AlarmAction::Get) {
            only_authenticated(&self.server, &caller).await?;
        } else {
            only_admin(&self.server, &caller).await?;
        }
        let request =
            InternalRaftRequest { alarm: Some(request.into_inner()), ..Default::default() };
        let outcome = async { self.server.propose(request).await };
        let applied = outcome.await.map_err(|error| refuse(&error))?;
        let Applied::Alarm(mut response) = applied else {
            return Err(mismatch());
        };
        self.server.fill(&mut response.header);
        Ok(Response::new(response))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        admit_management(&self.server, &request, OnLearner::Answers)?;
        only_authenticated(&self.server, &credentials(&request)).await?;
        Ok(Response::new(self.status_now()))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        only_admin_with_store_errors(&self.server, &credentials(&request)).await?;
        let hash = self.server.hash_all().await.map_err(|error| refuse(&error))?;
        Ok(Response::new(HashResponse { header: Some(self.server.header()), hash }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        admit_management(&self.server, &request, OnLearner::Refuses)?;
        only_admin_with_store_errors(&self.server, &credentials(&request)).await?;
        let revision = request.into_inner().revision;
        let hash = self.server.hash_kv(revision).await.map_err(|error| refuse(&error))?;
        let mut header = self.server.header();
        header.revision = hash.current.get();
        Ok(Response::new(HashKvResponse {
            header: Some(header),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.revision,
        }))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        admit_management(&self.server, &request, OnLearner::Refuses)?;
        only_admin(&self.server, &credentials(&request)).await?;
        let target = MemberId::new(request.into_inner().target_id);
        self.server.move_leader(target).await.map_err(|error| refuse(&error))?;
        // etcd sends no header here.
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        only_admin_with_store_errors(&self.server, &credentials(&request)).await?;
        self.server.defragment().await.map_err(|error| refuse(&error))?;
        // etcd sends no header here.
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    /// As in etcd, the responses have no header.
    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<SnapshotStream>, Status> {
        admit(&self.server, &request, OnLearner::Answers)?;
        only_admin_with_store_errors(&self.server, &credentials(&request)).await?;
        let parts = self.server.backup().await.map_err(|error| refuse(&error))?;
        let version = self.server.storage_version().unwrap_or_default();
        let answers = ReceiverStream::new(parts).map(move |part| match part {
            Ok(part) => Ok(SnapshotResponse {
                header: None,
                remaining_bytes: part.remaining_bytes,
                blob: part.blob,
                version: version.clone(),
            }),
            Err(error) => Err(refuse(&error)),
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        only_admin(&self.server, &credentials(&request)).await?;
        let DowngradeRequest { action, version: target } = request.into_inner();
        let outcome = match DowngradeAction::try_from(action) {
            Ok(DowngradeAction::Validate) => self.server.validate_downgrade(&target).await,
            Ok(DowngradeAction::Enable) => self.server.enable_downgrade(&target).await,
            Ok(DowngradeAction::Cancel) => self.server.cancel_downgrade().await,
            Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
        };
        let version = outcome.map_err(|error| refuse_as(self.server.version(), &error))?;
        Ok(Response::new(DowngradeResponse { header: Some(self.server.header()), version }))
    }
}
