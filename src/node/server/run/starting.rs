//! Answers the peer port with 503 while this member is starting, so that members starting together
//! do not wait for each other's timeouts.

use std::sync::{Arc, OnceLock};

use axum::{
    Router,
    extract::{Request, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use tower::ServiceExt;

/// Holds the real routes once they exist.
#[derive(Debug, Clone, Default)]
pub(super) struct Routes(Arc<OnceLock<Router>>);

impl Routes {
    /// Returns a router that forwards to the real routes once they are set.
    pub(super) fn router(&self) -> Router {
        Router::new().fallback(answer).with_state(self.clone())
    }

    /// Sets the real routes. Must be called only once.
    pub(super) fn open(&self, routes: Router) {
        // A second call is ignored.
        drop(self.0.set(routes));
    }
}

async fn answer(State(routes): State<Routes>, request: Request) -> Response {
    match routes.0.get() {
        Some(router) => router.clone().oneshot(request).await.into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "this member is starting\n").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::{body::Body, routing::get};

    use super::*;

    #[tokio::test]
    async fn before_the_routes_are_there_the_answer_is_503_and_then_theirs() {
        let routes = Routes::default();
        let router = routes.router();
        let ask = || {
            let request = Request::get("/members").body(Body::empty()).unwrap();
            let router = router.clone();
            async { router.oneshot(request).await.unwrap().status() }
        };
        assert_eq!(ask().await, StatusCode::SERVICE_UNAVAILABLE);
        routes.open(Router::new().route("/members", get(async || "[]")));
        assert_eq!(ask().await, StatusCode::OK);
    }
}
