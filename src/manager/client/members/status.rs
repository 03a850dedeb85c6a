//! The `Status` call with the fields that etcd 3.6 added. The generated messages are those of 3.5,
//! because `etcd-node` serves them.

use http::uri::PathAndQuery;
use tonic::{Request, Response, Status, client::Grpc};
use tonic_prost::ProstCodec;
use wire::etcdserverpb::{ResponseHeader, StatusRequest};

use crate::connection::Connection;

const PATH: &str = "/etcdserverpb.Maintenance/Status";

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    pub(super) version: String,
    #[prost(int64, tag = "3")]
    pub(super) db_size: i64,
    #[prost(uint64, tag = "4")]
    pub(super) leader: u64,
    #[prost(uint64, tag = "5")]
    pub(super) raft_index: u64,
    #[prost(uint64, tag = "6")]
    pub(super) raft_term: u64,
    #[prost(uint64, tag = "7")]
    pub(super) raft_applied_index: u64,
    #[prost(string, repeated, tag = "8")]
    pub(super) errors: Vec<String>,
    #[prost(int64, tag = "9")]
    pub(super) db_size_in_use: i64,
    #[prost(bool, tag = "10")]
    pub(super) is_learner: bool,
    #[prost(string, tag = "11")]
    pub(super) storage_version: String,
    #[prost(int64, tag = "12")]
    pub(super) db_size_quota: i64,
    #[prost(message, optional, tag = "13")]
    pub(super) downgrade: Option<DowngradeInfo>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct DowngradeInfo {
    #[prost(bool, tag = "1")]
    pub(super) enabled: bool,
    #[prost(string, tag = "2")]
    pub(super) target_version: String,
}

pub(super) async fn call(to: Connection) -> Result<Response<StatusResponse>, Status> {
    let mut grpc = Grpc::new(to.calls());
    // As in tonic's generated clients.
    let not_ready = |error| Status::unknown(format!("Service was not ready: {error}"));
    grpc.ready().await.map_err(not_ready)?;
    let codec = ProstCodec::<StatusRequest, StatusResponse>::default();
    grpc.unary(Request::new(StatusRequest {}), PathAndQuery::from_static(PATH), codec).await
}
