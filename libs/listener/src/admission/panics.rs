//! A panic fails only the request that caused it: its caller would repeat it until no server is left.

use fusefs_types::panics::{Contained, Panicked};
use futures::{FutureExt, future::Map};
use std::{
    convert::Infallible,
    task::{Context, Poll},
};
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service,
        http::{Request, Response, StatusCode},
    },
};

type Served = Result<Response<Body>, Infallible>;

/// Routes whose panics become an internal error, for gRPC and HTTP alike.
#[derive(Clone)]
pub(super) struct Containing<S>(pub S);

impl<S> Service<Request<Body>> for Containing<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Unpin,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Map<Contained<S::Future>, fn(Result<Served, Panicked>) -> Served>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Contained(self.0.call(request)).map(or_internal_error)
    }
}

fn or_internal_error(served: Result<Served, Panicked>) -> Served {
    served.unwrap_or_else(|_| {
        let mut response = Status::internal("the request caused a panic; see the server's log").into_http();
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        Ok(response)
    })
}
