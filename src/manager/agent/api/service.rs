//! The gRPC service for the command line. It answers read-only calls itself and passes changes to
//! the `RequestRouter`.

use std::{path::PathBuf, pin::Pin, sync::Arc};

use supervise::discover;
use tokio::sync::{mpsc, watch};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};
use wire::agentpb::{self as pb, agent_server::Agent};

use super::{audit, keys::KeyRelay, logs::send_log, readers, specs};
use crate::{
    accounts, backups, clients,
    escape::escape_controls,
    forward::agent_at,
    group::connection::{self, Target},
    group_membership::{authorize::Caller, succession},
    maintenance::{archives, sampling},
    progress::{self, Origin, ProgressStream, forwarded},
    recovery,
    requests::{Call, RequestRouter, key_writes, load_draft, requester},
    status::gather,
};

/// The metadata key with which `Hello` reports the entry version needed to read the control log.
pub const LOG_VERSION: &str = "em-log-version";

/// Capacity of the queue of log chunks for one reader.
const LOG_CHUNKS_MAX: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) router: RequestRouter,
    pub(crate) shutdown: watch::Sender<bool>,
    pub(crate) relay: Arc<KeyRelay>,
}

type Reply<T> = Result<Response<T>, Status>;
type LogStream = Pin<Box<dyn Stream<Item = Result<pb::LogChunk, Status>> + Send>>;

#[tonic::async_trait]
impl Agent for Service {
    type ApplyStream = ProgressStream;
    type PrepareRestoreStream = ProgressStream;
    type AdoptStream = ProgressStream;
    type StopStream = ProgressStream;
    type DestroyStream = ProgressStream;
    type StartStream = ProgressStream;
    type RestartStream = ProgressStream;
    type MoveLeaderStream = ProgressStream;
    type PauseStream = ProgressStream;
    type DrainStream = ProgressStream;
    type RecoverStream = ProgressStream;
    type CreateBackupStream = ProgressStream;
    type VerifyBackupStream = ProgressStream;
    type DefragmentStream = ProgressStream;
    type BuildSnapshotStream = recovery::snapshot::BuildStream;
    type ReadLogsStream = LogStream;
    type ReplayKeysStream = super::keys::ReplayStream;
    type ReadV2KeysStream = backups::v2_keys::V2KeysStream;

    async fn apply(&self, request: Request<pb::ApplyRequest>) -> Reply<ProgressStream> {
        let (origin, pb::ApplyRequest { source, text, .. }) =
            (Origin::of(&request), request.get_ref());
        let draft = load_draft(&self.router.cluster, source, text);
        let mut notes = String::new();
        if let (Ok(draft), Origin::Operator) = (draft, origin) {
            notes = backups::earlier_backups(&self.router.cluster, &draft.spec).await;
        }
        let lines = self.router.submit(request, Call::Apply).await?;
        Ok(lines.map(|lines| progress::after_notes(&notes, lines)))
    }

    async fn prepare_restore(&self, request: Request<pb::ApplyRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::PrepareRestore).await
    }

    async fn adopt(&self, request: Request<pb::AdoptRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Adopt).await
    }

    async fn found(&self, request: Request<pb::FoundRequest>) -> Reply<pb::FoundResponse> {
        let trusted = Some(request.into_inner().trusted).filter(|file| !file.is_empty());
        let host = &self.router.cluster.host;
        let disk = &*host.settings.disk;
        let (members, warnings) =
            host::find_members(disk, Some(host), trusted.map(PathBuf::from), host::Scope::All)
                .await;
        let json =
            serde_json::to_string(&members).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(pb::FoundResponse { json, warnings }))
    }

    async fn plan(&self, request: Request<pb::PlanRequest>) -> Reply<pb::PlanResponse> {
        Box::pin(specs::plan(&self.router.cluster, request)).await.map(Response::new)
    }

    async fn spec(&self, request: Request<pb::SpecRequest>) -> Reply<pb::SpecResponse> {
        Ok(Response::new(specs::applied(&self.router.cluster, request).await))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let cluster = &self.router.cluster;
        let report = gather::gather(cluster).await;
        let json = readers::json_for(cluster, &request, &report)?;
        let state = cluster.control.state();
        let lineage_json = match state.lineage() {
            Some(lineage) => serde_json::to_string(lineage),
            None => Ok(String::new()),
        };
        let lineage_json = lineage_json.map_err(|e| Status::internal(e.to_string()))?;
        Ok(Response::new(pb::StatusResponse { json, lineage_json }))
    }

    async fn diagnose(&self, request: Request<pb::DiagnoseRequest>) -> Reply<pb::DiagnoseResponse> {
        let may_forward = Origin::of(&request) == Origin::Operator;
        let cluster = &self.router.cluster;
        crate::doctor::serve::answer(cluster, request.into_inner(), may_forward)
            .await
            .map(Response::new)
    }

    async fn events(&self, request: Request<pb::EventsRequest>) -> Reply<pb::EventsResponse> {
        let after = request.get_ref().after;
        let state = self.router.cluster.control.state();
        let newer: Vec<_> = state.events.iter().filter(|event| event.number > after).collect();
        let json = readers::json_for(&self.router.cluster, &request, &newer)?;
        Ok(Response::new(pb::EventsResponse { json }))
    }

    async fn audit(&self, request: Request<pb::AuditRequest>) -> Reply<pb::AuditResponse> {
        audit::serve::read(&self.router.cluster, &request.get_ref().host).await.map(Response::new)
    }

    async fn report_operation(
        &self,
        request: Request<pb::ReportOperationRequest>,
    ) -> Reply<pb::ReportOperationResponse> {
        audit::serve::report(&self.router.cluster, request).await;
        Ok(Response::new(pb::ReportOperationResponse {}))
    }

    async fn keys(&self, request: Request<pb::KeysRequest>) -> Reply<pb::KeysResponse> {
        self.relay.answer(&self.router.cluster, request.into_inner()).await.map(Response::new)
    }

    async fn replay_keys(
        &self,
        request: Request<pb::ReplayKeysRequest>,
    ) -> Reply<Self::ReplayKeysStream> {
        self.relay.replay(&self.router.cluster, request.into_inner()).await.map(Response::new)
    }

    async fn users(&self, _: Request<pb::UsersRequest>) -> Reply<pb::UsersResponse> {
        accounts::call::list(&self.router.cluster, &*self.router.spec()?).await.map(Response::new)
    }

    async fn set_password(
        &self,
        request: Request<pb::SetPasswordRequest>,
    ) -> Reply<pb::SetPasswordResponse> {
        let (cluster, spec) = (&self.router.cluster, self.router.spec()?);
        accounts::call::set_password(cluster, &spec, request.get_ref()).await.map(Response::new)
    }

    async fn history(&self, request: Request<pb::HistoryRequest>) -> Reply<pb::HistoryResponse> {
        let origin = Origin::of(&request);
        sampling::answer(&self.router.cluster, request.into_inner(), origin)
            .await
            .map(Response::new)
    }

    async fn clients(&self, request: Request<pb::ClientsRequest>) -> Reply<pb::ClientsResponse> {
        clients::serve::answer(&self.router.cluster, Origin::of(&request)).await.map(Response::new)
    }

    async fn evidence(&self, request: Request<pb::EvidenceRequest>) -> Reply<pb::EvidenceResponse> {
        let request = request.into_inner();
        recovery::evidence(&self.router.cluster, &request).await.map(Response::new)
    }

    async fn majority(&self, request: Request<pb::MajorityRequest>) -> Reply<pb::MajorityResponse> {
        let call = request.into_inner();
        let found = succession::observe(&self.router.cluster, &call).await?;
        let refused = succession::check_lost_hosts(&found, &call).await.err();
        let refused = refused.map_or_default(|error| error.to_string());
        found.answer(refused).map(Response::new)
    }

    async fn begin_successor(
        &self,
        request: Request<pb::MajorityRequest>,
    ) -> Reply<pb::BeginSuccessorResponse> {
        let group = succession::begin(&self.router.cluster, &request.into_inner()).await?;
        Ok(Response::new(pb::BeginSuccessorResponse { group }))
    }

    async fn report(&self, request: Request<pb::ReportRequest>) -> Reply<pb::ReportResponse> {
        let state = self.router.cluster.control.state();
        let id = request.into_inner().id;
        Ok(Response::new(recovery::report(&state, id)?))
    }

    async fn recover(&self, request: Request<pb::RecoverRequest>) -> Reply<ProgressStream> {
        let cluster = &self.router.cluster;
        cluster
            .backups
            .staged
            .heard(request.get_ref().restore_id, cluster.host.settings.clock.now());
        self.router.submit(request, Call::Recover).await
    }

    async fn stop(&self, request: Request<pb::StopRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Stop).await
    }

    async fn destroy(&self, request: Request<pb::DestroyRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Destroy).await
    }

    async fn start(&self, request: Request<pb::StartRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Start).await
    }

    async fn restart(&self, request: Request<pb::RestartRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Restart).await
    }

    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::MoveLeader).await
    }

    async fn drain(&self, request: Request<pb::DrainRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Drain).await
    }

    async fn pause(&self, mut request: Request<pb::PauseRequest>) -> Reply<ProgressStream> {
        request.get_mut().reason = escape_controls(&request.get_ref().reason);
        self.router.submit(request, Call::Pause).await
    }

    async fn read_logs(
        &self,
        request: Request<pb::ReadLogsRequest>,
    ) -> Reply<Self::ReadLogsStream> {
        let origin = Origin::of(&request);
        let request = request.into_inner();
        let (cluster, spec) = (&self.router.cluster, self.router.spec()?);
        self.router.named(vec![request.node.clone()])?;
        let host = cluster.host.host_of(&request.node, Some(&spec));
        if host != cluster.host.name().unwrap_or_default() && origin == Origin::Operator {
            if cluster.group.is_none() {
                return Err(Status::internal("an embedded agent cannot reach other hosts"));
            }
            let unknown =
                || Status::unavailable(format!("the address of the agent on {host} is unknown"));
            let address = cluster.host.address_of(&host, Some(&spec)).ok_or_else(unknown)?;
            let mut agent = agent_at(cluster, Target { host: &host, address: &address })?;
            let chunks = agent.read_logs(forwarded(request)).await.map_err(|status| {
                let reason = connection::reason(&status);
                Status::unavailable(format!("the agent on {host} is unreachable: {reason}"))
            })?;
            return Ok(Response::new(Box::pin(chunks.into_inner())));
        }
        let path = discover::log_of(&spec, &request.node);
        let lines = usize::try_from(request.lines).unwrap_or(usize::MAX);
        let (chunks_in, chunks) = mpsc::channel(LOG_CHUNKS_MAX);
        tokio::spawn(send_log(path, lines, request.follow, chunks_in));
        Ok(Response::new(Box::pin(ReceiverStream::new(chunks))))
    }

    async fn archives(&self, request: Request<pb::ArchivesRequest>) -> Reply<pb::ArchivesResponse> {
        let is_forwarded = Origin::of(&request) != Origin::Operator;
        let cluster = &self.router.cluster;
        archives::list(cluster, request.into_inner(), is_forwarded).await.map(Response::new)
    }

    async fn purge_archive(
        &self,
        request: Request<pb::PurgeArchiveRequest>,
    ) -> Reply<pb::PurgeArchiveResponse> {
        let is_forwarded = Origin::of(&request) != Origin::Operator;
        let cluster = &self.router.cluster;
        let (requester, path) = (requester::of(cluster, &request), request.get_ref().path.clone());
        archives::purge(cluster, request.into_inner(), is_forwarded).await?;
        if !is_forwarded {
            requester::record_later(cluster, requester, format!("delete the archive {path}"));
        }
        Ok(Response::new(pb::PurgeArchiveResponse {}))
    }

    async fn create_backup(
        &self,
        request: Request<pb::CreateBackupRequest>,
    ) -> Reply<ProgressStream> {
        let may_delegate = Origin::of(&request) == Origin::Operator;
        let cluster = &self.router.cluster;
        let requester = requester::of(cluster, &request);
        let kind = backups::BackupKind::requested(request.get_ref().pin);
        let progress = backups::create(cluster.clone(), kind, may_delegate).await?;
        // A delegated backup was recorded by the agent that received the request.
        if may_delegate {
            requester::record_later(cluster, requester, "create a backup".to_owned());
        }
        Ok(Response::new(progress))
    }

    async fn verify_backup(
        &self,
        request: Request<pb::VerifyBackupRequest>,
    ) -> Reply<ProgressStream> {
        let may_delegate = Origin::of(&request) == Origin::Operator;
        backups::inspect(self.router.cluster.clone(), request.into_inner().id, may_delegate)
            .await
            .map(Response::new)
    }

    async fn admit_writes(
        &self,
        request: Request<pb::AdmitWritesRequest>,
    ) -> Reply<pb::AdmitWritesResponse> {
        key_writes::admit(&self.router.cluster, &request).await.map(Response::new)
    }

    async fn record_deltas(
        &self,
        _: Request<pb::RecordDeltasRequest>,
    ) -> Reply<pb::RecordDeltasResponse> {
        backups::record_now(&self.router.cluster).await;
        Ok(Response::new(pb::RecordDeltasResponse {}))
    }

    async fn list_backups(
        &self,
        request: Request<pb::ListBackupsRequest>,
    ) -> Reply<pb::ListBackupsResponse> {
        let is_operator = Caller::of_request(&request).is_none_or(|it| it.may_change_things());
        if request.get_ref().directories.is_some() && !is_operator {
            return Err(Status::permission_denied(
                "listing a given directory requires the operator role",
            ));
        }
        backups::catalog::list(&self.router.cluster, request).await
    }

    async fn read_backup_file(
        &self,
        request: Request<pb::ReadBackupFileRequest>,
    ) -> Reply<pb::ReadBackupFileResponse> {
        backups::catalog::read(&self.router.cluster, request.into_inner()).await.map(Response::new)
    }

    async fn describe_deltas(
        &self,
        request: Request<pb::DescribeDeltasRequest>,
    ) -> Reply<pb::DescribeDeltasResponse> {
        backups::catalog::describe_deltas(&self.router.cluster, request).await.map(Response::new)
    }

    async fn check_backups(
        &self,
        request: Request<pb::CheckBackupsRequest>,
    ) -> Reply<pb::CheckBackupsResponse> {
        let asks_others = Origin::of(&request) == Origin::Operator;
        backups::check_files(&self.router.cluster, request.get_ref(), asks_others)
            .await
            .map(Response::new)
    }

    async fn prune_backups(
        &self,
        request: Request<pb::PruneBackupsRequest>,
    ) -> Reply<pb::PruneBackupsResponse> {
        let asks_others = Origin::of(&request) == Origin::Operator;
        backups::prune_on_request(self.router.cluster.clone(), asks_others).await.map(Response::new)
    }

    async fn read_v2_keys(
        &self,
        request: Request<pb::V2KeysRequest>,
    ) -> Reply<Self::ReadV2KeysStream> {
        let node = request.into_inner().node;
        backups::v2_keys::answer(&self.router.cluster, &node).await.map(Response::new)
    }

    async fn stage_snapshot(
        &self,
        request: Request<pb::StageSnapshotRequest>,
    ) -> Reply<pb::StageSnapshotResponse> {
        backups::stage(&self.router.cluster, request.into_inner()).await.map(Response::new)
    }

    async fn build_snapshot(
        &self,
        request: Request<pb::BuildSnapshotRequest>,
    ) -> Reply<Self::BuildSnapshotStream> {
        let cluster = self.router.cluster.clone();
        recovery::snapshot::build(cluster, request.into_inner()).await.map(Response::new)
    }

    async fn defragment(&self, request: Request<pb::DefragmentRequest>) -> Reply<ProgressStream> {
        self.router.submit(request, Call::Defragment).await
    }

    async fn certificates(
        &self,
        request: Request<pb::CertificatesRequest>,
    ) -> Reply<pb::CertificatesResponse> {
        crate::certificates::call::answer(&self.router.cluster, request).await.map(Response::new)
    }

    async fn store_ca(&self, request: Request<pb::StoreCaRequest>) -> Reply<pb::StoreCaResponse> {
        crate::certificates::store_ca::answer(&self.router.cluster, request)
            .await
            .map(Response::new)
    }

    async fn hello(&self, _: Request<pb::HelloRequest>) -> Reply<pb::HelloResponse> {
        let mut response = Response::new(pb::HelloResponse {
            pid: i32::try_from(std::process::id()).unwrap_or(0),
            version: control::build_name().to_owned(),
            host: self.router.cluster.host.name().unwrap_or_default().to_owned(),
        });
        let version = self.router.cluster.control.state().entry_version;
        response.metadata_mut().insert(LOG_VERSION, version.into());
        Ok(response)
    }

    async fn shutdown(&self, _: Request<pb::ShutdownRequest>) -> Reply<pb::ShutdownResponse> {
        self.shutdown.send_replace(true);
        Ok(Response::new(pb::ShutdownResponse {}))
    }
}
