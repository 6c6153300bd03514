//! Finds an address of a store that responds. The SDK has one short timeout for the lookup and all addresses, and each
//! attempt would begin with the same dead name server or address.

use super::StoreError;
use aws_smithy_runtime_api::client::dns::{DnsFuture, ResolveDns, ResolveDnsError};
use fusefs_wire::NameResolver;
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use std::{
    net::IpAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};

/// Head start of each address over the next one (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);
/// How long a request that has timed out waits for its lookup. glibc gives each name server 5 s.
const LOOKUP_PATIENCE: Duration = Duration::from_secs(5);

/// Shared, because many clients live for one request only.
static NAMES: LazyLock<NameResolver> = LazyLock::new(NameResolver::default);

/// The resolver for one endpoint. The default has none, and keeps the order of addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreResolver {
    /// Host and port. AWS has none, and gives other addresses with each lookup.
    server: Option<(String, u16)>,
    /// The name that a connection waits for, or has waited for in vain.
    awaited: Arc<Mutex<Option<String>>>,
}

impl StoreResolver {
    pub(super) fn new(endpoint: &str) -> StoreResolver {
        let server = endpoint.split_once("://").and_then(|(scheme, rest)| {
            let authority = rest.split('/').next()?;
            let (host, port) =
                authority.split_once(':').unwrap_or((authority, if scheme == "http" { "80" } else { "443" }));
            Some((host.to_ascii_lowercase(), port.parse().ok()?))
        });
        StoreResolver { server, awaited: Arc::default() }
    }

    /// Waits for the lookup if that is why a request has timed out. Then a retry cures the error, which says so.
    pub(super) async fn explain<T>(&self, done: Result<T, StoreError>) -> Result<T, StoreError> {
        let awaited = matches!(done, Err(StoreError::TimedOut(_))).then(|| self.awaited.lock().clone());
        let Some(name) = awaited.flatten() else { return done };
        match timeout(LOOKUP_PATIENCE, self.look_up(&name)).await {
            Ok(Ok(_)) => Err(StoreError::Busy(format!("the lookup of {name} was slow"))),
            _ => Err(StoreError::Unreachable(format!("no name server resolves {name}"))),
        }
    }

    async fn look_up(&self, name: &str) -> Result<Vec<IpAddr>, ResolveDnsError> {
        *self.awaited.lock() = Some(name.to_owned());
        let found = NAMES.addresses(name).await;
        *self.awaited.lock() = None;
        Ok(found.map_err(ResolveDnsError::new)?.iter().map(|address| address.ip()).collect())
    }

    /// The port of a name that is the store's, perhaps with the bucket in front. That of a proxy is not known here.
    fn port_of(&self, name: &str) -> Option<u16> {
        let (host, port) = self.server.as_ref()?;
        let name = name.to_ascii_lowercase();
        let bucket = name.strip_suffix(host.as_str())?;
        (bucket.is_empty() || bucket.ends_with('.')).then_some(*port)
    }
}

/// The position of the first address that accepts a connection. The SDK cannot be given that connection.
async fn first_to_accept(addresses: &[IpAddr], port: u16) -> Option<usize> {
    let (mut untried, mut connecting) = (addresses.iter().enumerate(), FuturesUnordered::new());
    loop {
        let next = untried.next();
        connecting.extend(next.map(|(at, ip)| async move { TcpStream::connect((*ip, port)).await.ok().map(|_| at) }));
        match timeout(HEAD_START, connecting.next()).await {
            Ok(Some(Some(at))) => return Some(at),
            Ok(None) => return None,
            Ok(Some(None)) | Err(_) => {}
        }
    }
}

impl ResolveDns for StoreResolver {
    fn resolve_dns<'a>(&'a self, name: &'a str) -> DnsFuture<'a> {
        DnsFuture::new(async move {
            let mut addresses = self.look_up(name).await?;
            if let Some(port) = self.port_of(name).filter(|_| addresses.len() > 1) {
                let first = first_to_accept(&addresses, port).await;
                addresses.rotate_left(first.unwrap_or(0));
            }
            Ok(addresses)
        })
    }
}
