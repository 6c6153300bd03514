//! The HTTP client and the timer that the SDK's clients use.

use super::{s3_body::is_private, s3_resolver::StoreResolver};
use aws_smithy_http_client::{
    Builder, Connector,
    proxy::ProxyConfig,
    tls::{self, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::http::SharedHttpClient;
use std::time::Duration;

/// The client for an endpoint; empty = AWS. It uses the proxy that the environment names, but not for a host of
/// this machine or of a private network. It trusts `authorities` (PEM; the master has checked them) besides those that
/// this machine trusts.
pub(super) fn http_client(endpoint: &str, authorities: &str, resolver: StoreResolver) -> SharedHttpClient {
    let is_near =
        endpoint.split_once("://").is_some_and(|(_, authority)| is_private(authority) || is_internal(authority));
    let proxy = if is_near { ProxyConfig::disabled() } else { ProxyConfig::from_env() };
    // Only the SDK's TLS connector takes a resolver. It speaks plain HTTP too, for which no certificates are loaded.
    let none = || tls::TlsContext::builder().with_trust_store(tls::TrustStore::empty()).build().unwrap_or_default();
    client(if endpoint.starts_with("http://") { none() } else { trust(authorities) }, proxy, resolver)
}

/// Whether the host has a name that the public DNS cannot have.
fn is_internal(authority: &str) -> bool {
    let host = authority.split([':', '/']).next().unwrap_or_default().trim_end_matches('.');
    let domain = host.rsplit_once('.').map(|(_, domain)| domain);
    !host.starts_with('[') && domain.is_none_or(|domain| ["local", "svc", "internal", "lan"].contains(&domain))
}

/// The client of the credential chain. Its plain HTTP goes to services of the machine or the container, never through a
/// proxy.
pub(super) fn chain_client() -> SharedHttpClient {
    let variable = |names: [&str; 2]| names.into_iter().find_map(|name| std::env::var(name).ok());
    let proxy = variable(["HTTPS_PROXY", "https_proxy"]).and_then(|url| ProxyConfig::https(url.as_str()).ok());
    let proxy = proxy.map(|proxy| proxy.no_proxy(variable(["NO_PROXY", "no_proxy"]).unwrap_or_default()));
    client(trust(""), proxy.unwrap_or_else(ProxyConfig::disabled), StoreResolver::default())
}

fn trust(authorities: &str) -> tls::TlsContext {
    if authorities.is_empty() {
        return tls::TlsContext::default();
    }
    let trusted = tls::TrustStore::default().with_pem_certificate(authorities);
    tls::TlsContext::builder().with_trust_store(trusted).build().unwrap_or_else(|error| {
        tracing::warn!(%error, "the object store's CA certificates are left out");
        tls::TlsContext::default()
    })
}

/// rustls with ring, or plain TCP.
fn client(tls: tls::TlsContext, proxy: ProxyConfig, resolver: StoreResolver) -> SharedHttpClient {
    Builder::new().build_with_connector_fn(move |settings, components| {
        let mut builder = Connector::builder().proxy_config(proxy.clone());
        builder.set_connector_settings(settings.cloned());
        builder.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        let builder = builder.tls_provider(tls::Provider::Rustls(CryptoMode::Ring)).tls_context(tls.clone());
        builder.build_with_resolver(resolver.clone())
    })
}

/// Timer of the SDK on tokio's clock.
#[derive(Debug)]
pub(super) struct TokioTimer;

impl aws_sdk_s3::config::AsyncSleep for TokioTimer {
    fn sleep(&self, duration: Duration) -> aws_sdk_s3::config::Sleep {
        aws_sdk_s3::config::Sleep::new(tokio::time::sleep_until(tokio::time::Instant::now() + duration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_within_a_cluster_are_internal() {
        assert!(["minio:9000", "s3.store.svc.cluster.local.", "s3.store.svc/x"].into_iter().all(is_internal));
        assert!(!["s3.example.com:443", "[2001:db8::1]:9000", "192.0.2.1"].into_iter().any(is_internal));
    }
}
