//! Connections of the double, and the faults that occur on them.

use super::{Dialect, S3State, api, sts};
use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::{body::Frame, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use s3s::{
    Body, HttpResponse,
    dto::{Timestamp, TimestampFormat},
    service::S3Service,
    service::S3ServiceBuilder,
};
use std::{io, sync::Arc, time::SystemTime};
use tokio::{net::TcpListener, task::JoinSet};

/// Accepts until the task is aborted; its connections end with it.
pub(super) async fn serve(listener: TcpListener, state: Arc<S3State>) {
    let mut builder = S3ServiceBuilder::new(api::Api(state.clone()));
    builder.set_auth(api::Auth(state.clone()));
    builder.set_route(sts::Sts(state.clone()));
    let service = builder.build();
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => {
                let Ok((socket, _)) = accepted else { continue };
                let _ = socket.set_nodelay(true); // only latency is lost without it
                let (service, state) = (service.clone(), state.clone());
                connections.spawn(async move {
                    let handle = service_fn(move |req| handle_by_own_clock(service.clone(), state.clone(), req));
                    // An error here is an injected loss or a client that went away.
                    let _ = http1::Builder::new()
                        .timer(TokioTimer::new())
                        .serve_connection(TokioIo::new(socket), handle)
                        .await;
                });
            }
        }
    }
}

/// Checks the time of a request's signature, and dates the reply, if the double has a clock of its own.
async fn handle_by_own_clock(
    service: S3Service,
    state: Arc<S3State>,
    req: http::Request<hyper::body::Incoming>,
) -> Result<HttpResponse, io::Error> {
    let Some(ahead) = state.clock_ahead() else { return handle(service, state, req).await };
    #[allow(clippy::disallowed_methods)] // a store has a clock of its own
    let time = |ahead, format| {
        let mut text = Vec::new();
        Timestamp::from(SystemTime::now() + ahead).format(format, &mut text).map(|()| text).map_err(io::Error::other)
    };
    let mut oldest = time(ahead / 2, TimestampFormat::DateTime)?;
    oldest.retain(|byte| !b"-:".contains(byte));
    let mut reply = if req.headers().get("x-amz-date").is_some_and(|signed| signed.as_bytes() < &oldest[..]) {
        state.counters.add(&state.counters.refused, 1);
        respond(req, 403, "RequestTimeTooSkewed").await?
    } else {
        handle(service, state, req).await?
    };
    let date = http::HeaderValue::from_bytes(&time(ahead, TimestampFormat::HttpDate)?).map_err(io::Error::other)?;
    reply.headers_mut().insert(http::header::DATE, date);
    Ok(reply)
}

/// Responds to one request as its fate says. An error closes the connection without a response.
async fn handle(
    service: S3Service,
    state: Arc<S3State>,
    req: http::Request<hyper::body::Incoming>,
) -> Result<HttpResponse, io::Error> {
    let c = &state.counters;
    c.add(&c.requests, 1);
    let fate = state.fate();
    if !fate.wait.is_zero() {
        tokio::time::sleep_until(tokio::time::Instant::now() + fate.wait).await;
    }
    if fate.down {
        c.add(&c.refused, 1);
        return Err(io::Error::other("injected: down"));
    }
    if fate.denied {
        c.add(&c.refused, 1);
        return respond(req, 403, "AccessDenied").await;
    }
    if fate.slow_down {
        c.add(&c.slow_downs, 1);
        return respond(req, 503, "SlowDown").await;
    }
    let signature = req.headers().get(http::header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let signature = signature.map(String::from).or(req.uri().query().map(|query| query.replace("%2F", "/")));
    if let Some(Dialect::Region(own)) = state.dialect()
        && !signature.is_some_and(|signature| signature.contains(&format!("/{own}/")))
    {
        let mut moved = respond(req, 301, "PermanentRedirect").await?;
        moved.headers_mut().insert("x-amz-bucket-region", http::HeaderValue::from_static(own));
        return Ok(moved);
    }
    let lacks_md5 = req.method() == http::Method::PUT && !req.headers().contains_key("content-md5");
    let is_named = req.uri().query().is_some_and(|query| query.contains("x-id="));
    let refusal = match state.dialect() {
        Some(Dialect::ObjectLock) if lacks_md5 => Some("MissingContentMD5"),
        Some(Dialect::NoOperationNames) if is_named => Some("InvalidArgument"),
        _ => None,
    };
    if let Some(code) = refusal {
        c.add(&c.refused, 1);
        return respond(req, 400, code).await;
    }
    let is_get = req.method() == http::Method::GET;
    let deletes_many = req.method() == http::Method::POST && req.uri().query().is_some_and(|q| q.contains("delete"));
    if let Some(code) = fate.no_bulk_delete.filter(|_| deletes_many) {
        c.add(&c.refused, 1);
        return respond(req, 400, code).await;
    }
    let reply = service.call(req.map(Body::from)).await.map_err(|e| io::Error::other(format!("{e:?}")))?;
    if fate.lost {
        c.add(&c.lost_replies, 1);
        return Err(io::Error::other("injected: lost reply"));
    }
    if fate.endless && is_get && reply.status().is_success() {
        let (mut head, _) = reply.into_parts();
        head.headers.remove(http::header::CONTENT_LENGTH);
        let part = || Ok::<_, io::Error>(Frame::data(Bytes::from_static(&[7; 64 << 10])));
        let body = Body::http_body(StreamBody::new(stream::repeat_with(part)));
        return Ok(http::Response::from_parts(head, body));
    }
    match fate.cut {
        Some(at) if is_get && reply.status().is_success() => cut(&state, reply, at).await,
        _ => Ok(reply),
    }
}

/// An error document; the request's body is read first, as servers do that keep the connection.
async fn respond(
    req: http::Request<hyper::body::Incoming>,
    status: u16,
    code: &str,
) -> Result<HttpResponse, io::Error> {
    let _ = req.into_body().collect().await;
    let xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Error><Code>{code}</Code><Message>injected</Message></Error>"
    );
    let reply = http::Response::builder().status(status).header("content-type", "application/xml");
    reply.body(Body::from(xml)).map_err(io::Error::other)
}

/// Sends the head with the full length and only a part of the body.
async fn cut(state: &S3State, reply: HttpResponse, at: u64) -> Result<HttpResponse, io::Error> {
    let (head, body) = reply.into_parts();
    let body = body.collect().await.map_err(|e| io::Error::other(e.to_string()))?.to_bytes();
    if body.is_empty() {
        return Ok(http::Response::from_parts(head, Body::empty()));
    }
    state.counters.add(&state.counters.truncated, 1);
    let part: Result<Frame<Bytes>, io::Error> = Ok(Frame::data(body.slice(..(at % body.len() as u64) as usize)));
    let end = Err(io::Error::other("injected: cut body"));
    let body = Body::http_body(StreamBody::new(stream::iter([part, end])));
    Ok(http::Response::from_parts(head, body))
}
