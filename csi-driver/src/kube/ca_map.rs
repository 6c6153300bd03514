//! Publishes the CA of the cluster token in a ConfigMap, for node plugins and Prometheus, which lack that token.

use super::{ApiError, ApiResult};
use fusefs_wire::{CA_FILE, PLAIN_TOO};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, api::PostParams};
use std::time::Duration;
use tokio::time::timeout;

const CALL: Duration = Duration::from_secs(5);
const BEGIN: &str = "-----BEGIN";

/// A ConfigMap that the chart has created without data.
pub struct CaMap {
    api: Api<ConfigMap>,
    name: String,
}

impl CaMap {
    /// The one of this name in the pod's namespace.
    pub fn new(client: Client, name: &str) -> CaMap {
        CaMap { api: Api::default_namespaced(client), name: name.to_owned() }
    }

    /// Makes it list `own`. `in_transition`: servers of the last release may still run.
    pub async fn publish(&self, own: &str, in_transition: bool) -> ApiResult<()> {
        let update = async {
            let mut map = self.api.get(&self.name).await?;
            let listed = map.data.get_or_insert_default().entry(CA_FILE.to_owned()).or_default();
            let wanted = wanted(listed, own, in_transition);
            if *listed != wanted {
                *listed = wanted;
                // It has the version that was read, so one of two writers fails.
                self.api.replace(&self.name, &PostParams::default(), &map).await?;
            }
            Ok(())
        };
        timeout(CALL, update).await.unwrap_or_else(|_| Err(ApiError::Unavailable("timed out".into())))
    }
}

/// Writers see a new token at different times, so the previous CA stays, and a listed one changes nothing. Only the
/// first writer can allow plain text, and any can end that.
fn wanted(listed: &str, own: &str, in_transition: bool) -> String {
    let plain_too = in_transition && (listed.is_empty() || listed.as_bytes().starts_with(PLAIN_TOO));
    let mut cas = Vec::from_iter(listed.split(BEGIN).skip(1).map(|rest| format!("{BEGIN}{rest}")));
    if !cas.iter().any(|ca| ca == own) {
        cas.insert(0, own.to_owned());
        cas.truncate(2);
    }
    String::from_utf8_lossy(if plain_too { PLAIN_TOO } else { b"" }).into_owned() + &cas.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_with_different_tokens_agree_and_plain_text_never_returns() {
        let [a, b, c] = ["a", "b", "c"].map(|name| format!("{BEGIN} {name}\n"));
        let first = wanted("", &a, true);
        assert_eq!(first, format!("plain text, too\n{a}"));
        let rotated = wanted(&first, &b, true);
        assert_eq!((wanted(&rotated, &a, true), &rotated), (rotated.clone(), &format!("plain text, too\n{b}{a}")));
        let ended = wanted(&rotated, &b, false);
        assert_eq!((wanted(&ended, &a, true), &ended), (ended.clone(), &format!("{b}{a}")));
        assert_eq!(wanted(&ended, &c, false), format!("{c}{b}"));
    }
}
