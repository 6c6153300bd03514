//! A process without a CA asks a port whether it takes plain text, before any credential is sent there.

use crate::{CA_FILE, HttpError, HttpGet, http_get};
use hyper::StatusCode;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::{net::TcpStream, time::Instant};
use tonic::codegen::StdError;

/// One answer covers all connections of this time.
const VALID_FOR: Duration = Duration::from_secs(10);
/// How long a server may take to answer: at first, and once the cluster is known to have taken plain text.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(300));

/// The server requires TLS, and this process has no CA.
#[derive(Debug, thiserror::Error)]
#[error("the cluster requires TLS: put its {CA_FILE} into the directory of the token file (--token-file)")]
pub struct MissingCa {
    /// The cluster has gone over to TLS while this process ran, so the file may be on its way.
    pub is_new: bool,
}

/// When a server of the cluster last took plain text.
#[derive(Default)]
pub(crate) struct PlainCheck(Mutex<Option<Instant>>);

impl PlainCheck {
    pub(crate) fn is_due(&self) -> bool {
        self.0.lock().is_none_or(|at| at.elapsed() >= VALID_FOR)
    }

    /// Uses up a connection. Servers of every release refuse a request in plain text with the status 426.
    pub(crate) async fn run(&self, stream: TcpStream) -> Result<(), StdError> {
        let was_plain = self.0.lock().is_some();
        let time_max = if was_plain { PATIENCE.1 } else { PATIENCE.0 };
        let get = HttpGet { host: crate::SERVER_NAME, path: "/", bearer: None, body_bytes_max: 4096, time_max };
        match http_get(stream, get).await {
            Ok(response) if response.status() == StatusCode::UPGRADE_REQUIRED => {
                return Err(MissingCa { is_new: was_plain }.into());
            }
            Ok(_) | Err(HttpError::TooLong(_)) => *self.0.lock() = Some(Instant::now()),
            // A busy server must not lose the clients that it has had.
            Err(_) if was_plain => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}
