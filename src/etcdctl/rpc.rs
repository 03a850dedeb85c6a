//! The table of gRPC methods. Messages cross the connection as bytes, so that the code for calls and
//! retries is compiled once instead of once per method.

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use wire::etcdserverpb as pb;

/// A request, which determines its method and response.
pub(crate) trait Rpc: Message {
    type Response: Message + Default;
    const METHOD: Method;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Method {
    pub(crate) path: &'static str,
    /// Whether the call may be sent again when its outcome is unknown.
    pub(crate) is_repeatable: bool,
}

/// The streaming variant of `Range`, which has the same request.
pub(crate) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

const READ: bool = true;
const WRITE: bool = false;

macro_rules! methods {
    ($($kind:ident $path:literal $request:ident $response:ident;)*) => {$(
        impl Rpc for pb::$request {
            type Response = pb::$response;
            const METHOD: Method =
                Method { path: concat!("/etcdserverpb.", $path), is_repeatable: $kind };
        }
    )*};
}

methods! {
    READ "KV/Range" RangeRequest RangeResponse;
    WRITE "KV/Put" PutRequest PutResponse;
    WRITE "KV/DeleteRange" DeleteRangeRequest DeleteRangeResponse;
    WRITE "KV/Txn" TxnRequest TxnResponse;
    WRITE "KV/Compact" CompactionRequest CompactionResponse;
    READ "Watch/Watch" WatchRequest WatchResponse;
    WRITE "Lease/LeaseGrant" LeaseGrantRequest LeaseGrantResponse;
    WRITE "Lease/LeaseRevoke" LeaseRevokeRequest LeaseRevokeResponse;
    READ "Lease/LeaseKeepAlive" LeaseKeepAliveRequest LeaseKeepAliveResponse;
    READ "Lease/LeaseTimeToLive" LeaseTimeToLiveRequest LeaseTimeToLiveResponse;
    READ "Lease/LeaseLeases" LeaseLeasesRequest LeaseLeasesResponse;
    WRITE "Cluster/MemberAdd" MemberAddRequest MemberAddResponse;
    WRITE "Cluster/MemberRemove" MemberRemoveRequest MemberRemoveResponse;
    WRITE "Cluster/MemberUpdate" MemberUpdateRequest MemberUpdateResponse;
    WRITE "Cluster/MemberPromote" MemberPromoteRequest MemberPromoteResponse;
    READ "Cluster/MemberList" MemberListRequest MemberListResponse;
    READ "Maintenance/Alarm" AlarmRequest AlarmResponse;
    READ "Maintenance/Status" StatusRequest StatusResponse;
    WRITE "Maintenance/Defragment" DefragmentRequest DefragmentResponse;
    READ "Maintenance/HashKV" HashKvRequest HashKvResponse;
    READ "Maintenance/Snapshot" SnapshotRequest SnapshotResponse;
    WRITE "Maintenance/MoveLeader" MoveLeaderRequest MoveLeaderResponse;
    WRITE "Maintenance/Downgrade" DowngradeRequest DowngradeResponse;
    WRITE "Auth/AuthEnable" AuthEnableRequest AuthEnableResponse;
    WRITE "Auth/AuthDisable" AuthDisableRequest AuthDisableResponse;
    READ "Auth/AuthStatus" AuthStatusRequest AuthStatusResponse;
    READ "Auth/Authenticate" AuthenticateRequest AuthenticateResponse;
    WRITE "Auth/UserAdd" AuthUserAddRequest AuthUserAddResponse;
    READ "Auth/UserGet" AuthUserGetRequest AuthUserGetResponse;
    READ "Auth/UserList" AuthUserListRequest AuthUserListResponse;
    WRITE "Auth/UserDelete" AuthUserDeleteRequest AuthUserDeleteResponse;
    WRITE "Auth/UserChangePassword" AuthUserChangePasswordRequest AuthUserChangePasswordResponse;
    WRITE "Auth/UserGrantRole" AuthUserGrantRoleRequest AuthUserGrantRoleResponse;
    WRITE "Auth/UserRevokeRole" AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse;
    WRITE "Auth/RoleAdd" AuthRoleAddRequest AuthRoleAddResponse;
    READ "Auth/RoleGet" AuthRoleGetRequest AuthRoleGetResponse;
    READ "Auth/RoleList" AuthRoleListRequest AuthRoleListResponse;
    WRITE "Auth/RoleDelete" AuthRoleDeleteRequest AuthRoleDeleteResponse;
    WRITE "Auth/RoleGrantPermission" AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse;
    WRITE "Auth/RoleRevokePermission" AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse;
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(format!("invalid response: {error}")))
}
