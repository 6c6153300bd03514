//! The response to a path that no route has.

use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderMap, HeaderValue, Response, StatusCode, header::CONTENT_TYPE},
};

const NO_ROUTE: &str = r#"{"error":"NotFound","message":"no such route; docs/reference/HTTP.md lists them"}"#;

/// 404, except for gRPC, whose errors all have the status 200.
pub async fn unknown_route(headers: HeaderMap) -> Response<Body> {
    if headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return Status::unimplemented("").into_http();
    }
    let mut response = Response::new(Body::new(NO_ROUTE.to_owned()));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
