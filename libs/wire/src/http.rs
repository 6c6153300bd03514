//! A single HTTP/1.1 GET, for health probes and metrics. The caller opens the connection, because callers differ in
//! whether they use TLS and in what a failed connect means to them.

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request, Response, Version,
    client::conn::http1::{Builder, SendRequest},
    header::{AUTHORIZATION, CONNECTION, HOST},
};
use hyper_util::rt::TokioIo;
use std::{error::Error, future::pending, io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

/// Size of the read buffer, which also limits the status line and headers.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// A GET request and the limits on its response.
#[derive(Clone, Copy)]
pub struct HttpGet<'a> {
    /// Value of the `Host` header.
    pub host: &'a str,
    /// Path and query.
    pub path: &'a str,
    /// Bearer token for the `Authorization` header.
    pub bearer: Option<&'a [u8]>,
    /// Longest body that is accepted, after chunked decoding.
    pub body_bytes_max: usize,
    /// Limit for the whole exchange, including the body.
    pub time_max: Duration,
}

/// Why a GET has no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// Nothing was sent.
    #[error("the address, path or token has characters that HTTP does not allow")]
    InvalidRequest,
    /// The server speaks another protocol, or closed the connection without a response.
    #[error("the server sent no HTTP/1.1 response")]
    NotHttp,
    /// See [`HttpGet::body_bytes_max`].
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
    /// See [`HttpGet::time_max`].
    #[error("no complete response within {0:?}")]
    TimedOut(Duration),
    /// The connection failed, or the body was truncated or malformed.
    #[error(transparent)]
    Io(io::Error),
}

/// Sends the request on `stream`, reads the whole response and closes the stream. Any status is a response.
///
/// # Errors
/// See [`HttpError`].
pub async fn http_get<S>(stream: S, get: HttpGet<'_>) -> Result<Response<Bytes>, HttpError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut request = Request::get(get.path).header(HOST, get.host).header(CONNECTION, "close");
    if let Some(token) = get.bearer {
        request = request.header(AUTHORIZATION, [b"Bearer ", token].concat());
    }
    let request = request.body(Empty::new()).map_err(|_| HttpError::InvalidRequest)?;
    let exchange = async {
        let handshake = Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(classify)?;
        // Not a task of its own, so that a caller that gives up also closes the socket.
        let drive = async {
            let _ = connection.await; // hyper reports its errors through the response, too
            pending().await
        };
        tokio::select! {
            biased;
            response = fetch(sender, request, get.body_bytes_max) => response,
            never = drive => never,
        }
    };
    timeout(get.time_max, exchange).await.unwrap_or(Err(HttpError::TimedOut(get.time_max)))
}

async fn fetch(
    mut sender: SendRequest<Empty<Bytes>>,
    request: Request<Empty<Bytes>>,
    bytes_max: usize,
) -> Result<Response<Bytes>, HttpError> {
    let (head, mut body) = sender.send_request(request).await.map_err(classify)?.into_parts();
    if head.version != Version::HTTP_11 {
        return Err(HttpError::NotHttp);
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(classify)?.into_data() else { continue };
        if data.len() > bytes_max - bytes.len() {
            return Err(HttpError::TooLong(bytes_max));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Response::from_parts(head, bytes.into()))
}

/// hyper's own message omits the cause, such as "Connection reset by peer", which is what an operator needs.
fn classify(error: hyper::Error) -> HttpError {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    match causes.find_map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => HttpError::Io(io::Error::new(cause.kind(), cause.to_string())),
        None => HttpError::NotHttp,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const GET: HttpGet<'static> = HttpGet {
        host: "node:1",
        path: "/metrics",
        bearer: None,
        body_bytes_max: 10,
        time_max: Duration::from_secs(60),
    };
    const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";

    /// Runs `get` against a server that sends `response` and closes. Also returns the request that it received.
    async fn exchange(get: HttpGet<'_>, response: &str) -> (Result<Response<Bytes>, HttpError>, String) {
        let (client, mut server) = duplex(1024);
        let serve = async move {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                let Ok(byte) = server.read_u8().await else { break };
                request.push(byte);
            }
            let _ = server.write_all(response.as_bytes()).await;
            String::from_utf8(request).unwrap()
        };
        tokio::join!(http_get(client, get), serve)
    }

    #[tokio::test]
    async fn a_chunked_body_is_decoded() {
        let response = format!("{CHUNKED}4\r\n0123\r\n6\r\n456789\r\n0\r\n\r\n");
        let (response, request) = exchange(HttpGet { bearer: Some(b"secret"), ..GET }, &response).await;
        assert_eq!(response.unwrap().body(), "0123456789");
        assert!(request.starts_with("GET /metrics HTTP/1.1\r\n"), "{request}");
        for header in ["host: node:1\r\n", "connection: close\r\n", "authorization: Bearer secret\r\n"] {
            assert!(request.contains(header), "{request}");
        }
    }

    #[tokio::test]
    async fn an_error_status_is_a_response_and_its_body_may_end_with_the_connection() {
        let response = exchange(GET, "HTTP/1.1 426 Upgrade Required\r\n\r\nuse TLS").await.0.unwrap();
        assert_eq!((response.status().as_u16(), &response.body()[..]), (426, &b"use TLS"[..]));
    }

    #[tokio::test]
    async fn an_oversized_response_is_refused() {
        for response in [
            "HTTP/1.1 200 OK\r\ncontent-length: 11\r\n\r\n0123456789a",
            "HTTP/1.1 200 OK\r\n\r\n0123456789a",
            &format!("{CHUNKED}6\r\n012345\r\n5\r\n6789a\r\n0\r\n\r\n"),
        ] {
            let result = exchange(GET, response).await.0;
            assert!(matches!(result, Err(HttpError::TooLong(10))), "{response}: {result:?}");
        }
        let long_head = format!("HTTP/1.1 200 OK\r\nx: {}\r\n\r\n", "x".repeat(4 * HEAD_BYTES_MAX));
        assert!(exchange(GET, &long_head).await.0.is_err());
    }

    #[tokio::test]
    async fn a_truncated_body_is_an_error() {
        let result = exchange(GET, "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n01").await.0;
        assert!(matches!(result, Err(HttpError::Io(_))), "{result:?}");
    }

    #[tokio::test]
    async fn a_server_that_is_not_http_is_reported() {
        for odd in
            ["", "SSH-2.0-OpenSSH_9.2\r\n", "HTTP/1.1 \r\n\r\n", "HTTP/1.1 2ä\r\n\r\n", "HTTP/1.0 200 OK\r\n\r\n"]
        {
            let result = exchange(GET, odd).await.0;
            assert!(matches!(result, Err(HttpError::NotHttp)), "{odd}: {result:?}");
        }
        let (client, mut speaks_first) = duplex(1024);
        speaks_first.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").await.unwrap();
        let result = http_get(client, GET).await;
        assert!(matches!(result, Err(HttpError::NotHttp)), "{result:?}");
    }

    #[tokio::test]
    async fn a_silent_server_times_out_and_the_connection_is_closed() {
        let (client, mut server) = duplex(1024);
        let result = http_get(client, HttpGet { time_max: Duration::from_millis(10), ..GET }).await;
        assert!(matches!(result, Err(HttpError::TimedOut(_))), "{result:?}");
        timeout(GET.time_max, server.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_token_with_a_line_break_is_not_sent() {
        let (result, request) = exchange(HttpGet { bearer: Some(b"a\r\nx: y"), ..GET }, "").await;
        assert!(matches!(result, Err(HttpError::InvalidRequest)) && request.is_empty(), "{result:?} {request}");
    }
}
