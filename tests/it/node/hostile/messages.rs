//! Malformed gRPC messages, compared with stock etcd: invalid protobuf and invalid UTF-8.

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::Endpoint,
};

use super::call;
use crate::harness::{cluster::Cluster, oracle::Kind, reference};

/// A codec that passes raw bytes through.
#[derive(Debug)]
struct Anything;

impl Codec for Anything {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Anything {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Anything {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

async fn send(cluster: &Cluster, path: &'static str, bytes: &'static [u8]) -> Result<Code> {
    let channel = Endpoint::from_shared(cluster.nodes[0].url())?.connect().await?;
    let mut grpc = Grpc::new(channel);
    grpc.ready().await?;
    let request = Request::new(Bytes::from_static(bytes));
    let answer = grpc.unary(request, http_path(path)?, Anything).await;
    Ok(answer.map_or_else(|status| status.code(), |_| Code::Ok))
}

fn http_path(path: &'static str) -> Result<tonic::codegen::http::uri::PathAndQuery> {
    tonic::codegen::http::uri::PathAndQuery::from_maybe_shared(path).context("a path")
}

#[tokio::test]
async fn invalid_protobuf_gets_the_same_code_as_in_stock_etcd() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(reference::kind(), 1, &[]).await?;
    for path in
        ["/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn", "/etcdserverpb.Cluster/MemberAdd"]
    {
        for bytes in [
            b"\xff\xff\xff\xff".as_slice(),
            // A 127-byte key with only one byte present, an unknown wire type, and an overlong
            // varint.
            b"\x0a\x7fa",
            b"\x0f",
            b"\x18\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
        ] {
            let (mine, theirs) = (send(&ours, path, bytes).await?, send(&real, path, bytes).await?);
            assert_eq!(mine, theirs, "{path} {bytes:?}");
            ensure!(mine == Code::Internal, "{path} {bytes:?}: {mine:?}");
        }
    }
    call(&mut ours.nodes[0].api()?).await
}

#[tokio::test]
async fn invalid_utf_8_is_rejected_and_the_node_keeps_serving() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    // A member whose peer URL is two invalid bytes.
    let code = send(&ours, "/etcdserverpb.Cluster/MemberAdd", b"\x0a\x02\xff\xfe").await?;
    ensure!(code != Code::Ok, "{code:?}");
    call(&mut ours.nodes[0].api()?).await
}
