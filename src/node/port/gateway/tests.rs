//! Tests streaming calls through the gateway against a stub Watch service.

use axum::http::StatusCode;
use http_body_util::BodyExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tower::ServiceExt;
use wire::etcdserverpb::{
    WatchRequest, WatchResponse,
    watch_request::RequestUnion,
    watch_server::{Watch, WatchServer},
};

use super::*;

/// Confirms each create request with the requested watch ID, fails on any other request, and ends
/// with the request stream.
#[derive(Debug)]
struct Echo;

#[tonic::async_trait]
impl Watch for Echo {
    type WatchStream =
        Pin<Box<dyn tokio_stream::Stream<Item = Result<WatchResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: tonic::Request<tonic::Streaming<WatchRequest>>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        if request.metadata().get("authorization").is_some_and(|token| token == "bad") {
            return Err(Status::unauthenticated("etcdserver: invalid auth token"));
        }
        let requests = request.into_inner();
        let answers = requests.map(|request| match request?.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                Ok(WatchResponse { watch_id: create.watch_id, created: true, ..Default::default() })
            }
            _ => Err(Status::unavailable("etcdserver: no leader")),
        });
        Ok(tonic::Response::new(Box::pin(answers)))
    }
}

fn gateway() -> Router {
    let services = Routes::new(WatchServer::new(Echo)).prepare().into_axum_router();
    router(services, Limits { message_bytes_max: 1000, calls_max: 0 }, || Dialect::V1)
}

async fn ask(body: Body, token: &str) -> (StatusCode, String) {
    let request = Request::post("/v3/watch").header("authorization", token).body(body).unwrap();
    let response = gateway().oneshot(request).await.unwrap();
    let status = response.status();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(bytes.to_vec()).unwrap())
}

const CREATE: &str = r#"{"create_request":{"watch_id":"7"}}"#;
const CREATED: &str = "{\"result\":{\"watch_id\":\"7\",\"created\":true}}\n";

#[tokio::test]
async fn each_message_of_a_body_is_answered_by_a_line() {
    let (status, text) = ask(Body::from(format!("{CREATE}\n {CREATE}")), "").await;
    assert_eq!((status, text), (StatusCode::OK, format!("{CREATED}{CREATED}")));
}

#[tokio::test]
async fn an_answer_comes_before_the_request_has_ended() {
    let (give, parts) = mpsc::channel::<Result<Bytes, std::io::Error>>(4);
    let body = Body::from_stream(ReceiverStream::new(parts));
    give.send(Ok(CREATE.into())).await.unwrap();
    let request = Request::post("/v3/watch").body(body).unwrap();
    let mut answer = gateway().oneshot(request).await.unwrap().into_body();
    for _ in 0..3 {
        let line = answer.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(line, CREATED);
        give.send(Ok(CREATE.into())).await.unwrap();
    }
    drop(give);
    assert_eq!(answer.collect().await.unwrap().to_bytes(), CREATED);
}

#[tokio::test]
async fn a_refusal_before_the_first_line_has_its_status_and_one_midway_a_line() {
    let (status, text) = ask(Body::from(CREATE), "bad").await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert_eq!(
        text,
        r#"{"error":{"grpc_code":16,"http_code":401,"message":"etcdserver: invalid auth token","http_status":"Unauthorized"}}"#
    );
    let (status, text) = ask(Body::from(format!("{CREATE}{{}}")), "").await;
    assert_eq!(status, StatusCode::OK);
    let error = r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader","http_status":"Service Unavailable"}}"#;
    assert_eq!(text, format!("{CREATED}{error}"));
}

#[tokio::test]
async fn malformed_json_ends_a_stream_or_fails_it_if_it_comes_first() {
    let (status, text) = ask(Body::from(format!("{CREATE}{{x")), "").await;
    assert_eq!((status, text.as_str()), (StatusCode::OK, CREATED));
    let (status, text) = ask(Body::from("{x"), "").await;
    assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR);
    assert!(text.contains(r#""code":2"#), "{text}");
    let (status, text) = ask(Body::empty(), "").await;
    assert_eq!((status, text.as_str()), (StatusCode::OK, ""));
    let (status, text) = ask(Body::from(format!("[{}", " ".repeat(5000))), "").await;
    assert_eq!(status, StatusCode::TOO_MANY_REQUESTS, "{text}");
}
