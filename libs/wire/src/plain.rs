//! A process without a CA asks a port whether it takes plain text, before any credential is sent there.

use crate::{CA_FILE, HttpError, HttpGet, http_get, local_users::OTHER_USER_HEADER};
use hyper::StatusCode;
use parking_lot::Mutex;
use std::{io, sync::Arc, time::Duration};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use tonic::codegen::StdError;

/// How the query begins if the client could use TLS too. Servers that only tolerate plain text refuse it.
pub(crate) const PREFERENCE: &str = "GET /?plain";
/// One reply covers all connections of this time.
const VALID_FOR: Duration = Duration::from_secs(10);
/// How long a server may take to reply, and how long a connection waits for that if the last reply was plain text.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(300));

/// The server requires TLS, and this process has neither a CA nor a token that leads to one.
#[derive(Debug, thiserror::Error)]
#[error("TLS is required: give a token of the cluster (--token-file), or put its {CA_FILE} beside the token file")]
pub struct MissingCa {
    /// The cluster has gone over to TLS while this process ran, so the file may be on its way.
    pub is_new: bool,
}

/// The last reply of a server of the cluster.
#[derive(Clone, Copy, Default)]
enum PortReply {
    #[default]
    None,
    Plain(Instant),
    /// The cluster took plain text earlier.
    TlsOnly,
}

/// Checks whether a port takes plain text, before any credential is sent there.
#[derive(Default)]
pub(crate) struct PlainCheck(Arc<Mutex<PortReply>>);

impl PlainCheck {
    pub(crate) fn is_due(&self) -> bool {
        !matches!(*self.0.lock(), PortReply::Plain(at) if at.elapsed() < VALID_FOR)
    }

    /// Uses up a connection.
    pub(crate) async fn run(&self, stream: TcpStream, has_choice: bool) -> Result<(), StdError> {
        let was_plain = matches!(*self.0.lock(), PortReply::Plain(_));
        // A task of its own, so that a late refusal still stops the next connection.
        let asked = tokio::spawn(ask(self.0.clone(), stream, has_choice));
        if !was_plain {
            return asked.await?;
        }
        match timeout(PATIENCE.1, asked).await {
            Ok(Ok(Err(error))) if error.is::<MissingCa>() => Err(error),
            // A busy server must not lose the clients that it has had. Their token has travelled in plain text already.
            _ => Ok(()),
        }
    }
}

/// Servers of every release refuse a request in plain text with the status 426.
async fn ask(last: Arc<Mutex<PortReply>>, stream: TcpStream, has_choice: bool) -> Result<(), StdError> {
    let path = if has_choice { PREFERENCE.trim_start_matches("GET ") } else { "/" };
    let get = HttpGet { host: crate::SERVER_NAME, path, bearer: None, body_bytes_max: 4096, time_max: PATIENCE.0 };
    match http_get(stream, get).await {
        Ok(response) if response.status() == StatusCode::UPGRADE_REQUIRED => {
            let mut last = last.lock();
            let is_new = !matches!(*last, PortReply::None);
            if is_new {
                *last = PortReply::TlsOnly;
            }
            Err(MissingCa { is_new }.into())
        }
        Ok(response) if response.headers().contains_key(OTHER_USER_HEADER) => {
            let why = "the server has no token, so it serves only its own user and root. Start it with --token-file";
            Err(io::Error::new(io::ErrorKind::ConnectionRefused, why).into())
        }
        Ok(_) | Err(HttpError::TooLong(_)) => {
            *last.lock() = PortReply::Plain(Instant::now());
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}
