//! Refusals as HTTP responses.

use crate::core::refuse;
use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use fusefs_types::{FsError, cluster::MasterRefusal};

/// A refusal as an HTTP response.
pub(super) struct Failure(MasterRefusal);

impl From<MasterRefusal> for Failure {
    fn from(r: MasterRefusal) -> Failure {
        Failure(r)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = serde_json::json!({ "error": format!("{:?}", self.0.error), "message": self.0.message });
        (status(self.0.error), Json(body)).into_response()
    }
}

fn status(e: FsError) -> StatusCode {
    match e {
        FsError::NotFound => StatusCode::NOT_FOUND,
        FsError::Exists | FsError::InUse | FsError::Conflict => StatusCode::CONFLICT,
        FsError::Invalid | FsError::NameTooLong | FsError::TooBig | FsError::WrongCluster => StatusCode::BAD_REQUEST,
        FsError::Unauthenticated => StatusCode::UNAUTHORIZED,
        FsError::Unavailable | FsError::NotLeader | FsError::Overloaded | FsError::UpgradeNeeded => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        FsError::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        FsError::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        FsError::Stale | FsError::Fenced => StatusCode::GONE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// A refusal that this module makes itself.
pub(super) fn refused(error: FsError, message: impl Into<String>) -> Failure {
    Failure(refuse(error, message))
}
