//! Dispatches the requests of one port by path.

use std::convert::Infallible;

use axum::{Router, extract::Request, response::Response};
use futures::future::Either;
use tower::Service;
/// Services that are called without the router, which allocates a dozen times per call.
pub trait DirectServices: Clone + Send + Sync + 'static {
    type Service;

    /// Returns the service that handles `path`.
    fn find(&self, path: &str) -> Option<&Self::Service>;

    /// Calls a service that [`Self::find`] returned. The future is not boxed.
    fn call(
        service: &Self::Service,
        request: Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + Send + 'static + use<Self>;
}

/// The routes of a port.
#[derive(Debug, Clone)]
pub struct Routes<D> {
    /// `None` if every call must pass through the router, for example to be traced.
    direct: Option<D>,
    router: Router,
}

impl<D: DirectServices> Routes<D> {
    pub fn new(direct: Option<D>, router: Router) -> Self {
        Self { direct, router }
    }

    pub(super) fn call(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<D> {
        let direct = self.direct.as_ref();
        match direct.and_then(|services| services.find(request.uri().path())) {
            Some(service) => Either::Left(D::call(service, request)),
            // A router is always ready.
            None => Either::Right(Box::pin(self.router.clone().call(request))),
        }
    }
}
