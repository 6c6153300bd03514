//! What a server says on its port without a token, over a connection of its own: a connection that others use may wait
//! for them.

use super::CHECK_MAX;
use fusefs_wire::{HttpError, HttpGet, http_get};
use std::{
    net::SocketAddr,
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
    time::{Instant, timeout},
};

/// Our servers respond to these probes with a few lines.
const REPLY_BYTES_MAX: usize = 64 << 10;

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortReply {
    /// 200 = well.
    pub status: u16,
    /// What the server's clock showed, in seconds since 1970.
    pub date_s: Option<u64>,
    /// First line of the body.
    pub text: String,
    /// How long it took to connect, which is one round trip.
    pub round_trip: Duration,
}

/// Sends a request to a server. The error says in words why there is no response.
pub async fn ask(addr: &str, path: &str) -> Result<PortReply, String> {
    timeout(CHECK_MAX, reply(addr, path)).await.unwrap_or_else(|_| Err(late()))
}

fn late() -> String {
    format!("no answer within {} s", CHECK_MAX.as_secs())
}

async fn reply(addr: &str, path: &str) -> Result<PortReply, String> {
    let words = |e: std::io::Error| e.to_string();
    let places: Vec<SocketAddr> = lookup_host(addr).await.map_err(words)?.collect();
    let begun = Instant::now();
    let stream = TcpStream::connect(&places[..]).await.map_err(words)?;
    get(stream, addr, path, begun.elapsed()).await
}

async fn get<S>(stream: S, host: &str, path: &str, round_trip: Duration) -> Result<PortReply, String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let get = HttpGet { host, path, bearer: None, body_bytes_max: REPLY_BYTES_MAX, time_max: CHECK_MAX };
    let response = http_get(stream, get).await.map_err(|e| match e {
        HttpError::NotHttp | HttpError::TooLong(_) => "what listens there is no server of fusefs".into(),
        HttpError::TimedOut(_) => late(),
        HttpError::InvalidRequest | HttpError::Io(_) => e.to_string(),
    })?;
    let date_s = response.headers().get("date").and_then(|date| seconds(date.to_str().ok()?));
    let text = String::from_utf8_lossy(response.body()).lines().next().unwrap_or_default().to_owned();
    Ok(PortReply { status: response.status().as_u16(), date_s, text, round_trip })
}

/// Seconds since 1970 of a date such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn seconds(date: &str) -> Option<u64> {
    Some(httpdate::parse_http_date(date).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[test]
    fn dates_are_seconds_since_1970() {
        for (date, wanted) in [
            ("Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(784_111_777)),
            ("Tue, 29 Feb 2000 00:00:00 GMT", Some(951_782_400)),
            ("Wed, 01 Mar 2000 00:00:00 GMT", Some(951_868_800)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", Some(253_402_300_799)),
            ("Sun, 06 Nov 1969 08:49:37 GMT", None),
            ("Sun, 00 Nov 1994 08:49:37 GMT", None),
            ("Sun, 06 Nov 99999999999999999 08:49:37 GMT", None),
            ("Sun, 06 Nov 1994 08:49:37", None),
            ("", None),
        ] {
            assert_eq!(seconds(date), wanted, "{date}");
        }
    }

    /// What is made of a server that sends `text`.
    async fn parse(text: &str, round_trip: Duration) -> Option<PortReply> {
        let (client, mut server) = duplex(1024);
        let serve = async move {
            assert!(server.read(&mut [0; 1024]).await.unwrap() > 0);
            server.write_all(text.as_bytes()).await.unwrap();
        };
        tokio::join!(get(client, "node:1", "/healthz", round_trip), serve).0.ok()
    }

    #[tokio::test]
    async fn an_answer_has_status_date_and_first_line() {
        let round_trip = Duration::from_millis(1);
        let text =
            "HTTP/1.1 503 Service Unavailable\r\nDate: Thu, 01 Jan 1970 00:00:09 GMT\r\n\r\nstuck: no progress\nx";
        let wanted = PortReply { status: 503, date_s: Some(9), text: "stuck: no progress".into(), round_trip };
        assert_eq!(parse(text, round_trip).await, Some(wanted));
        let bare = parse("HTTP/1.1 200 OK\r\n\r\n", round_trip).await.unwrap();
        assert_eq!((bare.status, bare.date_s, bare.text.as_str()), (200, None, ""));
        for odd in ["", "SSH-2.0-OpenSSH_9.2\r\n", "HTTP/1.1 \r\n\r\n", "HTTP/1.1 2ä\r\n\r\n"] {
            assert_eq!(parse(odd, round_trip).await, None, "{odd}");
        }
    }
}
