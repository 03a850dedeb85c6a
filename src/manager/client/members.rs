//! Members and maintenance: status, member list, move-leader, alarms, hashes.

mod status;

use base::{ClusterId, Index, MemberId, Revision, Term};
use tonic::Streaming;
use wire::etcdserverpb::{
    self, AlarmRequest, AlarmType, DowngradeRequest, MemberAddRequest, MemberListRequest,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest,
    SnapshotRequest, SnapshotResponse, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction,
};

use crate::{
    connection::{Client, Connection},
    error::ClientError,
};

/// A member's local view of its status, obtained without a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: MemberId,
    pub cluster: ClusterId,
    /// `None` during an election.
    pub leader: Option<MemberId>,
    pub term: Term,
    /// The commit index.
    pub commit: Index,
    /// The applied index. Equals `commit` for old versions that do not report it.
    pub applied: Index,
    /// The revision of the key space.
    pub revision: Revision,
    /// Server version, for example `3.5.1`.
    pub version: String,
    /// Size of the backend file.
    pub db_bytes: u64,
    /// Database bytes in use, excluding free pages.
    pub db_in_use_bytes: u64,
    /// Reported from 3.6 on.
    pub quota_bytes: Option<u64>,
    pub is_learner: bool,
    /// Problems that the member reports, such as alarms or a missing leader.
    pub errors: Vec<String>,
    /// The schema version of its database. Reported from 3.6 on.
    pub storage_version: Option<String>,
    /// The target of an enabled downgrade. Reported from 3.6 on.
    pub downgrade_to: Option<String>,
}

/// A member of the cluster's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    /// Empty until the member has started once.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Empty until the member has started once.
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

/// An active alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    pub member: MemberId,
    pub kind: AlarmType,
}

impl Client {
    /// Returns the status of the first member that responds.
    pub async fn status(&self) -> Result<MemberStatus, ClientError> {
        let call = "status";
        let (answer, endpoint) = self.call(call, status::call).await?;
        let Some(header) = answer.header else {
            return Err(ClientError::Malformed {
                call,
                endpoint: endpoint.to_owned(),
                field: "header",
            });
        };
        let applied = if answer.raft_applied_index == 0 {
            answer.raft_index
        } else {
            answer.raft_applied_index
        };
        Ok(MemberStatus {
            member: header.member_id.into(),
            cluster: header.cluster_id.into(),
            leader: (answer.leader != 0).then(|| answer.leader.into()),
            term: answer.raft_term.into(),
            commit: answer.raft_index.into(),
            applied: applied.into(),
            revision: header.revision.into(),
            version: answer.version,
            db_bytes: u64::try_from(answer.db_size).unwrap_or(0),
            // etcd 3.3 does not report it, which must not look like a file of only free pages.
            db_in_use_bytes: u64::try_from(match answer.db_size_in_use {
                0 => answer.db_size,
                in_use => in_use,
            })
            .unwrap_or(0),
            quota_bytes: u64::try_from(answer.db_size_quota).ok().filter(|it| *it > 0),
            is_learner: answer.is_learner,
            errors: answer.errors.iter().map(|text| text.trim().to_owned()).collect(),
            storage_version: Some(answer.storage_version).filter(|version| !version.is_empty()),
            downgrade_to: answer.downgrade.filter(|it| it.enabled).map(|it| it.target_version),
        })
    }

    /// Lists the members. With `linearizable`, etcd 3.5 consults a quorum; 3.4 always returns its
    /// local view.
    pub async fn member_list(&self, linearizable: bool) -> Result<Vec<Member>, ClientError> {
        let request = MemberListRequest { linearizable };
        let answer =
            self.call("member list", |to| async move { to.cluster().member_list(request).await });
        Ok(members(answer.await?.0.members))
    }

    /// Adds a learner, and returns its ID and the new member list. Voters are never added directly
    /// (R6).
    ///
    /// # Errors
    /// After a timeout the learner may have been added anyway; check the member list.
    pub async fn member_add_learner(
        &self,
        peer_urls: &[String],
    ) -> Result<(MemberId, Vec<Member>), ClientError> {
        let call = "member add";
        let request = MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner: true };
        let answer = self.call(call, |to| {
            let request = request.clone();
            async move { to.cluster().member_add(request).await }
        });
        let (answer, endpoint) = answer.await?;
        let Some(added) = answer.member else {
            let endpoint = endpoint.to_owned();
            return Err(ClientError::Malformed { call, endpoint, field: "member" });
        };
        Ok((added.id.into(), members(answer.members)))
    }

    /// Promotes a learner to voter.
    ///
    /// # Errors
    /// etcd rejects the call until the learner has caught up with the leader.
    pub async fn member_promote(&self, member: MemberId) -> Result<(), ClientError> {
        let request = MemberPromoteRequest { id: member.get() };
        self.call("member promote", |to| async move { to.cluster().member_promote(request).await })
            .await?;
        Ok(())
    }

    /// Removes a member permanently.
    pub async fn member_remove(&self, member: MemberId) -> Result<(), ClientError> {
        let request = MemberRemoveRequest { id: member.get() };
        self.call("member remove", |to| async move { to.cluster().member_remove(request).await })
            .await?;
        Ok(())
    }

    /// Changes a member's peer URLs.
    pub async fn member_update(
        &self,
        member: MemberId,
        peer_urls: &[String],
    ) -> Result<(), ClientError> {
        let request = MemberUpdateRequest { id: member.get(), peer_ur_ls: peer_urls.to_vec() };
        let answer = self.call("member update", |to| {
            let request = request.clone();
            async move { to.cluster().member_update(request).await }
        });
        answer.await?;
        Ok(())
    }

    /// Transfers leadership. Only the leader serves this call, so its endpoint must be the client's
    /// first.
    ///
    /// # Errors
    /// `etcdserver: not leader` if the leader has changed.
    pub async fn move_leader(&self, to: MemberId) -> Result<(), ClientError> {
        let request = MoveLeaderRequest { target_id: to.get() };
        self.call("move leader", |to| async move { to.maintenance().move_leader(request).await })
            .await?;
        Ok(())
    }

    /// Enables a downgrade to `version`, such as `3.5`.
    ///
    /// # Errors
    /// etcd accepts only the release below the cluster version, and one downgrade at a time.
    pub async fn downgrade_enable(&self, version: &str) -> Result<(), ClientError> {
        self.downgrade(DowngradeAction::Enable, version).await
    }

    /// Cancels the enabled downgrade.
    pub async fn downgrade_cancel(&self) -> Result<(), ClientError> {
        self.downgrade(DowngradeAction::Cancel, "").await
    }

    async fn downgrade(&self, action: DowngradeAction, version: &str) -> Result<(), ClientError> {
        let answer = self.call("downgrade", |to| {
            let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
            async move { to.maintenance().downgrade(request).await }
        });
        answer.await?;
        Ok(())
    }

    /// Lists the active alarms.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, ClientError> {
        let request = AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        let answer = self.call("alarm", |to| async move { to.maintenance().alarm(request).await });
        let alarms = answer.await?.0.alarms.into_iter();
        Ok(alarms
            .map(|alarm| Alarm { member: alarm.member_id.into(), kind: alarm.alarm() })
            .collect())
    }

    /// Clears an alarm.
    pub async fn disarm(&self, alarm: Alarm) -> Result<(), ClientError> {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member.get(),
            alarm: alarm.kind.into(),
        };
        self.call("alarm", |to| async move { to.maintenance().alarm(request).await }).await?;
        Ok(())
    }

    /// Streams a snapshot from the first member that responds: a bbolt file followed by its
    /// SHA-256. Each chunk reports the remaining bytes. The caller must apply a timeout to each
    /// chunk.
    pub async fn snapshot(&self) -> Result<Streaming<SnapshotResponse>, ClientError> {
        let call =
            |to: Connection| async move { to.maintenance().snapshot(SnapshotRequest {}).await };
        Ok(self.call("snapshot", call).await?.0)
    }
}

fn members(listed: Vec<etcdserverpb::Member>) -> Vec<Member> {
    let member = |member: etcdserverpb::Member| Member {
        id: member.id.into(),
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
    };
    listed.into_iter().map(member).collect()
}
