//! Serves the unix socket in enrolment mode. `Hello` succeeds, so that commands and a succeeding
//! agent find this process. Every other call fails with a description of what the host waits for.

use std::{convert::Infallible, future::ready};

use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Response, Status, body::Body, codegen::http, server::Grpc, transport::Server};
use tonic_prost::ProstCodec;
use tower::service_fn;
use wire::agentpb::{HelloRequest, HelloResponse};

pub(super) async fn serve(
    listener: UnixListener,
    host: String,
    describe: impl Fn() -> String + Clone + Send + 'static,
) -> Result<(), tonic::transport::Error> {
    let pid = i32::try_from(std::process::id()).unwrap_or_default();
    let hello = HelloResponse { pid, version: control::build_name().to_owned(), host };
    let service = service_fn(move |request: http::Request<Body>| {
        let is_hello = request.uri().path() == "/agentpb.Agent/Hello";
        let answer =
            if is_hello { Ok(hello.clone()) } else { Err(Status::failed_precondition(describe())) };
        async move {
            let response: http::Response<Body> = match answer {
                Ok(hello) => {
                    let connector = service_fn(move |_: tonic::Request<HelloRequest>| {
                        ready(Ok::<_, Status>(Response::new(hello.clone())))
                    });
                    let codec = ProstCodec::<HelloResponse, HelloRequest>::default();
                    Grpc::new(codec).unary(connector, request).await
                }
                Err(status) => status.into_http(),
            };
            Ok::<_, Infallible>(response)
        }
    });
    Server::builder().serve_with_incoming(service, UnixListenerStream::new(listener)).await
}
