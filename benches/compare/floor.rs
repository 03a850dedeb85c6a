//! A bare gRPC server that stores nothing and sends fixed responses of the same size as etcd's.
//! It shows the cost of tonic, hyper and the kernel alone.

use std::pin::Pin;

use anyhow::Result;
use bytes::Bytes;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::net::TcpListener;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming, codegen::http};
use tower::Service;
use wire::{
    etcdserverpb::{
        self as api,
        kv_server::{Kv, KvServer},
        lease_server::{Lease, LeaseServer},
    },
    mvccpb::KeyValue,
};

use crate::calls::{LEASE_SECONDS, VALUE};

/// etcd's IDs are hashes, so they take nine or ten bytes.
const ID: u64 = 1 << 62;
const REVISION: i64 = 10_000;
const HEADER: Option<api::ResponseHeader> =
    Some(api::ResponseHeader { cluster_id: ID, member_id: ID, revision: REVISION, raft_term: 2 });

type Answer<T> = Result<Response<T>, Status>;
type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[derive(Debug)]
struct Floor;

/// Serves on a loopback port until the process is killed.
pub(crate) async fn serve(port: u16) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let (kv, lease) = (KvServer::new(Floor), LeaseServer::new(Floor));
        let route = tower::service_fn(move |request: http::Request<_>| {
            if request.uri().path().starts_with("/etcdserverpb.KV/") {
                kv.clone().call(request)
            } else {
                lease.clone().call(request)
            }
        });
        tokio::spawn(async move {
            let mut builder = Builder::new(TokioExecutor::new());
            builder.http2().max_concurrent_streams(None);
            let service = TowerToHyperService::new(route);
            // The client reports a connection that fails.
            drop(builder.serve_connection(TokioIo::new(socket), service).await);
        });
    }
}

fn unsupported<T>() -> Answer<T> {
    Err(Status::unimplemented("the floor does not serve this call"))
}

#[tonic::async_trait]
impl Kv for Floor {
    type RangeStreamStream = Answers<api::RangeStreamResponse>;

    async fn range(&self, request: Request<api::RangeRequest>) -> Answer<api::RangeResponse> {
        let kvs = vec![KeyValue {
            key: request.into_inner().key,
            create_revision: REVISION,
            mod_revision: REVISION,
            version: 1,
            value: Bytes::from_static(VALUE),
            lease: 0,
        }];
        Ok(Response::new(api::RangeResponse { header: HEADER, kvs, more: false, count: 1 }))
    }

    async fn put(&self, _: Request<api::PutRequest>) -> Answer<api::PutResponse> {
        Ok(Response::new(api::PutResponse { header: HEADER, prev_kv: None }))
    }

    async fn range_stream(&self, _: Request<api::RangeRequest>) -> Answer<Self::RangeStreamStream> {
        unsupported()
    }

    async fn delete_range(
        &self,
        _: Request<api::DeleteRangeRequest>,
    ) -> Answer<api::DeleteRangeResponse> {
        unsupported()
    }

    async fn txn(&self, _: Request<api::TxnRequest>) -> Answer<api::TxnResponse> {
        unsupported()
    }

    async fn compact(&self, _: Request<api::CompactionRequest>) -> Answer<api::CompactionResponse> {
        unsupported()
    }
}

#[tonic::async_trait]
impl Lease for Floor {
    type LeaseKeepAliveStream = Answers<api::LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        _: Request<api::LeaseGrantRequest>,
    ) -> Answer<api::LeaseGrantResponse> {
        let (id, ttl, error) = (ID.cast_signed(), LEASE_SECONDS, String::new());
        Ok(Response::new(api::LeaseGrantResponse { header: HEADER, id, ttl, error }))
    }

    async fn lease_keep_alive(
        &self,
        requests: Request<Streaming<api::LeaseKeepAliveRequest>>,
    ) -> Answer<Self::LeaseKeepAliveStream> {
        let renewed = |request: api::LeaseKeepAliveRequest| api::LeaseKeepAliveResponse {
            header: HEADER,
            id: request.id,
            ttl: LEASE_SECONDS,
        };
        Ok(Response::new(Box::pin(requests.into_inner().map(move |request| request.map(renewed)))))
    }

    async fn lease_revoke(
        &self,
        _: Request<api::LeaseRevokeRequest>,
    ) -> Answer<api::LeaseRevokeResponse> {
        unsupported()
    }

    async fn lease_time_to_live(
        &self,
        _: Request<api::LeaseTimeToLiveRequest>,
    ) -> Answer<api::LeaseTimeToLiveResponse> {
        unsupported()
    }

    async fn lease_leases(
        &self,
        _: Request<api::LeaseLeasesRequest>,
    ) -> Answer<api::LeaseLeasesResponse> {
        unsupported()
    }
}
