//! A panic fails only the call that caused it. The orchestrator would repeat it, and each restart of the driver would
//! interrupt the calls for all other volumes.

use crate::{CsiResult, Fault};
use axum::{
    extract::Request,
    middleware::{Next, from_fn},
};
use fusefs_types::panics::{Contained, Panicked};
use std::pin::pin;
use tonic::{Status, service::Routes};

/// The call may have had an effect, so its code asks for a retry.
fn fault(_: Panicked) -> Fault {
    Fault::unavailable("the call caused a panic; see the driver's log")
}

/// Contains the panics of all calls, but not those of tasks that they spawn.
pub(crate) fn containing(routes: Routes) -> Routes {
    let run = |request: Request, next: Next| async move {
        let served = Contained(pin!(next.run(request))).await;
        served.unwrap_or_else(|panic| Status::from(fault(panic)).into_http())
    };
    Routes::from(routes.into_axum_router().layer(from_fn(run)))
}

/// For the work of a call that runs in a task of its own.
pub(crate) async fn contained<T>(work: impl Future<Output = CsiResult<T>>) -> CsiResult<T> {
    Contained(pin!(work)).await.map_err(fault)?
}

/// Runs blocking work of a call on a thread of its own.
#[cfg(target_os = "linux")]
pub(crate) async fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> CsiResult<T> {
    let done = tokio::task::spawn_blocking(move || fusefs_types::panics::contain(work)).await;
    done.map_err(|e| Fault::unavailable(e.to_string()))?.map_err(fault)
}
