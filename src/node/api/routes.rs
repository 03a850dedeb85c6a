//! What one port answers, by the path of a request.

use std::convert::Infallible;

use axum::{Router, extract::Request, response::Response};
use futures::future::Either;
use tower::Service;

use super::services::Services;

/// The routes of a port.
#[derive(Debug, Clone)]
pub(crate) struct Routes {
    /// Called without the router, which would allocate a dozen times for each call. None where the router does more
    /// than to pass calls on to them.
    direct: Option<Services>,
    router: Router,
}

impl Routes {
    pub(super) fn new(direct: Option<Services>, router: Router) -> Self {
        Self { direct, router }
    }

    pub(super) fn call(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        let direct = self.direct.as_ref();
        match direct.and_then(|services| services.find(request.uri().path())) {
            Some(service) => Either::Left(service.call(request)),
            // A router is always ready.
            None => Either::Right(Box::pin(self.router.clone().call(request))),
        }
    }
}
