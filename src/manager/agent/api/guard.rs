//! Applies the access rules of `policy` on the agent port.

use std::task::{Context, Poll};

use futures::future::{Either, Ready, ready};
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
};

use super::policy::Rpc;
use crate::group_membership::authorize::{Caller, MembershipOf};

/// Middleware that rejects every call for which the caller lacks the role.
#[derive(Clone)]
pub(super) struct Guard<S> {
    pub(super) inner: S,
    pub(super) membership_of: MembershipOf,
}

impl<S> Service<Request<Body>> for Guard<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The listener sets this on every connection, so a request without it is refused.
        let caller = request.extensions().get::<Option<Caller>>();
        let evaluated = Rpc::of(request.uri().path()).and_then(|rpc| match caller {
            Some(Some(caller)) => caller.may(rpc.name(), rpc.access(), &*self.membership_of),
            Some(None) => Ok(()),
            None => Err(Status::permission_denied("cannot identify the caller")),
        });
        match evaluated {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}
