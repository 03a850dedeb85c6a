//! Applies normal entries: decodes each one, checks alarms and permissions, and dispatches it.

use base::{Index, MemberId, versions::Release};
use wire::{
    etcdserverpb::{
        AlarmType, CompactionResponse, InternalRaftRequest, LeaseCheckpointResponse,
        LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeResponse, ResponseHeader,
    },
    raftpb::{Entry, EntryType},
};

use super::{Applied, Interest, Machine, Response};
use crate::{
    entry::{self, Command},
    error::{ApiError, StateError},
    kv::CheckOrder,
    lease::{LeaseChange, LeaseOptions},
    membership::{Attributes, Changer, check_version},
    quota, v2,
};

/// The outer error stops the node; the inner result goes to the client.
pub(super) type Outcome = Result<Result<Response, ApiError>, StateError>;

const ATTRIBUTES_DIR: &str = "/0/members/";
const VERSION_PATH: &str = "/0/version";

impl Machine {
    /// Applies a committed normal entry. Entries that the backend already contains only rebuild the
    /// v2 store and the membership.
    ///
    /// # Errors
    /// Fails if the backend fails or this build cannot apply the entry. The node must then stop.
    pub fn apply(&mut self, entry: &Entry, interest: Interest<'_>) -> Result<Applied, StateError> {
        if EntryType::try_from(entry.r#type) != Ok(EntryType::EntryNormal) {
            let kind = "configuration change of an unknown format";
            return Err(StateError::Unsupported { index: Index::new(entry.index), kind });
        }
        let unseen = self.begin(entry)?;
        let command = Command::decode(entry)?;
        let op = command.op();
        let (request_id, answer, membership_changed) = match command {
            Command::Empty => (0, Ok(Response::None), false),
            Command::V2(request) => {
                self.obsolete.v2 = Index::new(entry.index);
                let response = self.apply_v2(entry, &request, unseen)?;
                let changed = !matches!(response, Response::V2(_));
                (request.id, Ok(response), changed)
            }
            Command::DeepTxn(envelope) if unseen => {
                (0, self.apply_deep_txn(entry, envelope)?, false)
            }
            Command::DeepTxn(_) => (0, Ok(Response::None), false),
            Command::V3(request) => {
                let id = entry::request_id(&request);
                let desired = interest(id);
                match self.apply_cluster(entry, &request, unseen)? {
                    Some(response) => (id, Ok(response), true),
                    None if unseen => (id, self.apply_v3(entry, &request, desired)?, false),
                    None => (id, Ok(Response::None), false),
                }
            }
        };
        self.end(entry, membership_changed);
        let full = answer.as_ref().is_err_and(|error| *error == ApiError::NoSpace);
        let raise = full && !self.alarms.is_active(AlarmType::Nospace);
        let raise_alarm = raise.then_some(AlarmType::Nospace);
        let compaction = matches!(answer, Ok(Response::Compaction(_)));
        let leases = std::mem::take(&mut self.lease_changes);
        Ok(Applied { request_id, op, response: answer, raise_alarm, compaction, leases })
    }

    pub(super) fn change<T>(
        &mut self,
        unseen: bool,
        change: impl FnOnce(&mut Changer<'_>) -> T,
    ) -> T {
        let mut store = self.v2.write();
        change(&mut Changer {
            store: &mut store,
            roster: &mut self.roster,
            batch: unseen.then_some(&mut self.writer.batch),
        })
    }

    /// Applies a v2 request. Plain PUTs of member attributes or the cluster version also update the
    /// membership.
    fn apply_v2(
        &mut self,
        entry: &Entry,
        request: &v2::Request,
        unseen: bool,
    ) -> Result<Response, StateError> {
        if request.is_plain_put() {
            if let Some(member) = attributes_member(&request.path) {
                let attributes = serde_json::from_str(&request.value).map_err(|error| {
                    StateError::Entry { index: Index::new(entry.index), reason: error.to_string() }
                })?;
                return self.set_attributes(entry, member, attributes, unseen);
            }
            if request.path == VERSION_PATH {
                return self.set_version(entry, &request.value, unseen);
            }
        }
        Ok(Response::V2(self.v2.apply(request).map(|event| event.map(Box::new))))
    }

    /// Applies a v3 request for the cluster version, member attributes or a downgrade. Returns
    /// `None` for other requests.
    fn apply_cluster(
        &mut self,
        entry: &Entry,
        request: &InternalRaftRequest,
        unseen: bool,
    ) -> Result<Option<Response>, StateError> {
        if let Some(set) = &request.cluster_version_set {
            return self.set_version(entry, &set.ver, unseen).map(Some);
        }
        if let Some(set) = &request.cluster_member_attr_set {
            let given = set.member_attributes.clone().unwrap_or_default();
            let attributes = Attributes { name: given.name, client_urls: given.client_urls };
            let member = MemberId::new(set.member_id);
            return self.set_attributes(entry, member, attributes, unseen).map(Some);
        }
        if let Some(set) = &request.downgrade_info_set {
            let target = set.enabled.then(|| set.ver.clone());
            self.change(unseen, |it| it.set_downgrade(target.clone()));
            return Ok(Some(Response::Downgrade(target)));
        }
        Ok(request.downgrade_version_test.as_ref().map(|_| Response::None))
    }

    fn set_attributes(
        &mut self,
        entry: &Entry,
        member: MemberId,
        attributes: Attributes,
        unseen: bool,
    ) -> Result<Response, StateError> {
        if self.change(unseen, |it| it.set_attributes(member, attributes))? {
            return Ok(Response::Attributes(member));
        }
        Err(StateError::UnknownMember { index: Index::new(entry.index), member })
    }

    fn set_version(
        &mut self,
        entry: &Entry,
        version: &str,
        unseen: bool,
    ) -> Result<Response, StateError> {
        let version = check_version(version).ok_or_else(|| StateError::Entry {
            index: Index::new(entry.index),
            reason: format!("{version:?} is not a valid cluster version"),
        })?;
        let before = self.roster.release();
        self.change(unseen, |it| it.set_version(version.clone()))?;
        if before >= Some(Release::V3_6) && self.roster.release() < before {
            self.obsolete.downgrade = Index::new(entry.index);
        }
        self.is_aligned = false;
        Ok(Response::Version(version))
    }

    pub(super) fn apply_v3(
        &mut self,
        entry: &Entry,
        request: &InternalRaftRequest,
        desired: bool,
    ) -> Outcome {
        if let Some(error) = self.alarms.forbid(request)
            && (error != ApiError::NoSpace || self.is_refused_without_space(request))
        {
            return Ok(Err(error));
        }
        if let Err(error) = self.auth.permit(request, &self.lessor) {
            return Ok(Err(error));
        }
        let fits = self.quota.allows(self.size_bytes, quota::cost(request));
        let answer = self.execute(entry, request, desired)?;
        // A request over the quota is still applied, to keep members consistent. Only the response
        // differs.
        Ok(if fits { answer } else { answer.and(Err(ApiError::NoSpace)) })
    }

    fn execute(&mut self, entry: &Entry, request: &InternalRaftRequest, desired: bool) -> Outcome {
        if let Some(put) = &request.put {
            let answer = self.writer.put(put, &self.lessor, desired)?;
            return Ok(answer.map(|mut response| {
                self.kv.tally.put();
                self.kv.tally.put_bytes(self.writer.take_put_bytes());
                self.complete(&mut response.header);
                Response::Put(response)
            }));
        }
        if let Some(txn) = &request.txn {
            let order = CheckOrder::of(self.roster.release());
            let answer = self.writer.txn(txn, &self.lessor, order, desired)?;
            return Ok(answer.map(|mut response| {
                self.kv.tally.txn(&response);
                self.kv.tally.put_bytes(self.writer.take_put_bytes());
                self.complete(&mut response.header);
                Response::Txn(response)
            }));
        }
        if let Some(delete) = &request.delete_range {
            let answer = self.writer.delete_range(delete, &self.lessor, desired)?;
            return Ok(answer.map(|mut response| {
                self.kv.tally.delete(response.deleted);
                self.complete(&mut response.header);
                Response::DeleteRange(response)
            }));
        }
        if let Some(compaction) = &request.compaction {
            let answer = self.writer.compact(compaction.revision);
            let header = Some(self.header());
            return Ok(answer.map(|()| Response::Compaction(CompactionResponse { header })));
        }
        if let Some(alarm) = &request.alarm {
            let mut response = self.alarms.apply(alarm, &mut self.writer.batch);
            response.header = Some(self.header());
            return Ok(Ok(Response::Alarm(response)));
        }
        if entry::only_reads(request) {
            return self.read(request, desired);
        }
        if let Some(answer) = self.execute_auth(entry, request) {
            return Ok(answer);
        }
        self.execute_lease(entry, request)
    }

    fn execute_lease(&mut self, entry: &Entry, request: &InternalRaftRequest) -> Outcome {
        if let Some(grant) = &request.lease_grant {
            return Ok(self.grant(grant));
        }
        if let Some(revoke) = &request.lease_revoke {
            if self.lessor.lookup(revoke.id).is_none() {
                return Ok(Err(ApiError::LeaseNotFound));
            }
            let keys = self.lessor.keys(revoke.id);
            self.writer.delete_keys(&keys, &self.lessor);
            self.lessor.remove(revoke.id, &mut self.writer.batch);
            self.lease_changes.push(LeaseChange::Revoked { id: revoke.id });
            let header = Some(self.header());
            return Ok(Ok(Response::LeaseRevoke(LeaseRevokeResponse { header })));
        }
        if let Some(checkpoints) = &request.lease_checkpoint {
            // From cluster version 3.6 on, etcd always persists checkpoints.
            let persist_checkpoints =
                self.options.leases.persist_checkpoints || self.roster.is_at_least(Release::V3_6);
            let options = LeaseOptions { persist_checkpoints, ..self.options.leases };
            for checkpoint in &checkpoints.checkpoints {
                let (id, remaining) = (checkpoint.id, checkpoint.remaining_ttl);
                let batch = &mut self.writer.batch;
                self.lessor.checkpoint(id, remaining, &options, batch);
                self.lease_changes.push(LeaseChange::Checkpointed { id });
            }
            let header = Some(self.header());
            return Ok(Ok(Response::LeaseCheckpoint(LeaseCheckpointResponse { header })));
        }
        let index = Index::new(entry.index);
        Err(StateError::Unsupported { index, kind: "unknown" })
    }

    fn grant(&mut self, request: &LeaseGrantRequest) -> Result<Response, ApiError> {
        let batch = &mut self.writer.batch;
        let terms = self.lessor.grant(request.id, request.ttl, &self.options.leases, batch)?;
        self.lease_changes.push(LeaseChange::Granted { id: request.id, ttl: terms.ttl });
        Ok(Response::LeaseGrant(LeaseGrantResponse {
            header: Some(self.header()),
            id: request.id,
            ttl: terms.ttl,
            error: String::new(),
        }))
    }

    /// Evaluates a logged read, if a client is waiting for it.
    fn read(&self, request: &InternalRaftRequest, desired: bool) -> Outcome {
        let Some(range) = request.range.as_ref().filter(|_| desired) else {
            return Ok(Ok(Response::None));
        };
        let answer = self.writer.range(range)?;
        Ok(answer.map(|mut response| {
            self.complete(&mut response.header);
            Response::Range(response)
        }))
    }

    fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(ResponseHeader { revision, ..self.header() });
    }
}

/// The member of a path `/0/members/<hex>/attributes`.
fn attributes_member(path: &str) -> Option<MemberId> {
    let name = path.strip_prefix(ATTRIBUTES_DIR)?.strip_suffix("/attributes")?;
    let is_id = (1..=16).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| name.parse().ok()).flatten()
}
