//! A process without a CA asks a port whether it takes plain text, before any credential is sent there.

use crate::{CA_FILE, HttpError, HttpGet, http_get};
use hyper::StatusCode;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use tonic::codegen::StdError;

/// One answer covers all connections of this time.
const VALID_FOR: Duration = Duration::from_secs(10);
/// How long a server may take to answer, and how long a connection waits for that if the last answer was plain text.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(300));

/// The server requires TLS, and this process has no CA.
#[derive(Debug, thiserror::Error)]
#[error("the cluster requires TLS: put its {CA_FILE} into the directory of the token file (--token-file)")]
pub struct MissingCa {
    /// The cluster has gone over to TLS while this process ran, so the file may be on its way.
    pub is_new: bool,
}

/// The last answer of a server of the cluster.
#[derive(Clone, Copy, Default)]
enum PortAnswer {
    #[default]
    None,
    Plain(Instant),
    /// The cluster took plain text earlier.
    TlsOnly,
}

/// See the module.
#[derive(Default)]
pub(crate) struct PlainCheck(Arc<Mutex<PortAnswer>>);

impl PlainCheck {
    pub(crate) fn is_due(&self) -> bool {
        !matches!(*self.0.lock(), PortAnswer::Plain(at) if at.elapsed() < VALID_FOR)
    }

    /// Uses up a connection.
    pub(crate) async fn run(&self, stream: TcpStream) -> Result<(), StdError> {
        let was_plain = matches!(*self.0.lock(), PortAnswer::Plain(_));
        // A task of its own, so that a late refusal still stops the next connection.
        let asked = tokio::spawn(ask(self.0.clone(), stream));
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
async fn ask(last: Arc<Mutex<PortAnswer>>, stream: TcpStream) -> Result<(), StdError> {
    let get = HttpGet { host: crate::SERVER_NAME, path: "/", bearer: None, body_bytes_max: 4096, time_max: PATIENCE.0 };
    match http_get(stream, get).await {
        Ok(response) if response.status() == StatusCode::UPGRADE_REQUIRED => {
            let mut last = last.lock();
            let is_new = !matches!(*last, PortAnswer::None);
            if is_new {
                *last = PortAnswer::TlsOnly;
            }
            Err(MissingCa { is_new }.into())
        }
        Ok(_) | Err(HttpError::TooLong(_)) => {
            *last.lock() = PortAnswer::Plain(Instant::now());
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}
