//! Checks whether a store is usable, and whose it is. The masters probe it before they add it, and show the results to
//! operators.

mod sse_advice;

use super::{ObjectStore, Prefixed, PutMode, StoreError, Timeouts, open_root};
use bytes::Bytes;
use fusefs_types::{
    ClusterId,
    cluster::{ProbeCheck, StoreCredentials, StoreKind, StoreRecord},
};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Object at a store's prefix that names its owner (PROTOCOL 1). Another one is beside each volume's objects.
pub const MARKER: &str = "fusefs-marker";
/// Creators that race for one key in the conditional-create check.
const RACERS: u32 = 8;
/// Longest a whole probe takes.
const PROBE_DEADLINE: Duration = Duration::from_secs(10);
/// Longest the credential chain takes.
#[cfg(feature = "s3")]
const CHAIN_MAX: Duration = Duration::from_secs(5);
/// Pauses before tries to delete what a probe left.
const TIDY_AFTER: [Duration; 3] = [Duration::from_secs(5), Duration::from_secs(30), Duration::from_secs(180)];

/// Timeouts of probes: an operator waits for the result.
pub const PROBE_TIMEOUTS: Timeouts =
    Timeouts { connect: Duration::from_secs(2), attempt: Duration::from_secs(4), silence: Duration::from_secs(4) };

/// Everything below a record's prefix, single attempts with short timeouts: for the probe and the marker.
pub fn open_prefix(r: &StoreRecord, c: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
    Ok(Arc::new(Prefixed::new(open_root(r, c, PROBE_TIMEOUTS)?, &r.prefix)))
}

/// Opens and probes a record; a record that cannot even be opened gives one failed check.
pub async fn probe_record(r: &StoreRecord, c: &StoreCredentials, nonce: u64) -> Vec<ProbeCheck> {
    let mut checks = match open_prefix(r, c) {
        Ok(store) => probe(store, nonce).await,
        Err(e) => vec![check("open", true, Err(e))],
    };
    sse_advice::advise(&mut checks, r, c, nonce).await;
    checks
}

/// Whether every required check passed; otherwise the reasons.
pub fn verdict(checks: &[ProbeCheck]) -> Result<(), String> {
    let bad: Vec<String> =
        checks.iter().filter(|c| c.required && !c.ok).map(|c| format!("{}: {}", c.name, c.detail)).collect();
    if bad.is_empty() { Ok(()) } else { Err(bad.join("; ")) }
}

/// Whether the probe found that conditional creates work, for [`crate::DataSettings::conditional_put`].
pub fn conditional_works(checks: &[ProbeCheck]) -> bool {
    checks.iter().any(|c| c.name == "conditional-create" && c.ok)
}

/// Writes, reads back, reads a range, lists, creates conditionally (raced by 8) and deletes three objects at once below
/// `fusefs-probe/<nonce>/`. `nonce` keeps parallel probes apart. Takes at most ~10 s; after a failed write nothing else
/// is tried. It goes on when the caller goes away, and what it wrote is deleted in any case.
pub async fn probe(store: Arc<dyn ObjectStore>, nonce: u64) -> Vec<ProbeCheck> {
    let probing = tokio::spawn(async move {
        let mut checks = Vec::new();
        if tokio::time::timeout(PROBE_DEADLINE, run(&store, nonce, &mut checks)).await.is_err() {
            checks.push(check("deadline", true, Err(StoreError::TimedOut("the probe took longer than 10 s".into()))));
        }
        if !checks.iter().any(|c| c.name == "delete" && c.ok) {
            tokio::spawn(tidy(store, nonce));
        }
        checks
    });
    let lost = |e: tokio::task::JoinError| vec![check("probe", true, Err(StoreError::Broken(e.to_string())))];
    probing.await.unwrap_or_else(lost)
}

/// Deletes what a probe left that did not get to its end, or whose deletions failed.
async fn tidy(store: Arc<dyn ObjectStore>, nonce: u64) {
    let keys = ["a", "b", "c"].map(|name| format!("fusefs-probe/{nonce:016x}/{name}"));
    for pause in TIDY_AFTER {
        tokio::time::sleep_until(Instant::now() + pause).await; // a late write may still arrive
        if store.delete(&keys).await.is_ok() {
            return;
        }
    }
    tracing::info!(keys = ?keys, "objects of a probe stay in the store");
}

async fn run(store: &Arc<dyn ObjectStore>, nonce: u64, checks: &mut Vec<ProbeCheck>) {
    let key = format!("fusefs-probe/{nonce:016x}/a");
    let body: Bytes = (0..100_000u32).flat_map(|i| (i ^ nonce as u32).to_le_bytes()).collect::<Vec<u8>>().into();
    let wrote = retry_once(|| store.put(&key, body.clone(), PutMode::Any)).await;
    let stop = wrote.is_err();
    checks.push(check("write", true, wrote.map(|()| "ok".into())));
    if stop {
        return;
    }
    let back = retry_once(|| store.get(&key, None)).await;
    checks.push(check("read", true, back.and_then(|b| same(&b, &body))));
    let part = retry_once(|| store.get(&key, Some(70_001..80_007))).await;
    checks.push(check("range", true, part.and_then(|b| same(&b, &body.slice(70_001..80_007)))));
    checks.push(check("list", true, listed(store, &key).await));
    if store.keeps_versions() {
        let text = "the bucket keeps versions, so deleted objects take space until a lifecycle rule expires them";
        checks.push(ProbeCheck {
            name: "frees-space".into(),
            ok: false,
            required: false,
            detail: text.into(),
            fault: None,
        });
    }
    checks.push(conditional(store, nonce).await);
    let keys = [key, format!("fusefs-probe/{nonce:016x}/b"), format!("fusefs-probe/{nonce:016x}/c")];
    checks.push(check("delete", true, deleted(store, keys).await));
    let bulk = match store.deletes_singly() {
        None => Ok("ok".into()),
        Some(why) => Err(StoreError::Refused(format!("objects are deleted one by one: {why}"))),
    };
    checks.push(check("bulk-delete", false, bulk));
}

/// Lists as sweeps do: by a prefix that ends within a name, and from a key on.
async fn listed(store: &Arc<dyn ObjectStore>, key: &str) -> Result<String, StoreError> {
    let (prefix, after) = (&key[..key.len() - 3], &key[..key.len() - 1]);
    match retry_once(|| store.list(prefix, Some(after), 1)).await {
        Ok(found) if found.iter().any(|(name, _)| name == key) => Ok("ok".into()),
        Ok(_) | Err(StoreError::NoBucket(_)) => Err(StoreError::Refused(
            "a new object is not listed; if the host name begins with the bucket, write SCHEME://HOST/BUCKET/PREFIX \
             and add --virtual-hosted"
                .into(),
        )),
        Err(e) => Err(e),
    }
}

/// The region to try for a record whose probe has failed, if the store refuses the one that it has.
#[cfg(feature = "s3")]
pub async fn other_region(r: &StoreRecord, c: &StoreCredentials) -> Option<String> {
    let store = super::s3::S3Store::open(r, c, PROBE_TIMEOUTS).ok()?;
    store.other_region().await.filter(|region| *region != r.region)
}

/// Without the `s3` feature no store has a region.
#[cfg(not(feature = "s3"))]
pub async fn other_region(_: &StoreRecord, _: &StoreCredentials) -> Option<String> {
    None
}

/// The record with the region that its store names, if the store refuses the one that it has. Writes nothing.
pub async fn with_own_region(r: StoreRecord, c: &StoreCredentials) -> StoreRecord {
    let Ok(store) = open_prefix(&r, c) else { return r };
    let is_refused = matches!(store.list(MARKER, None, 1).await, Err(StoreError::WrongRegion(_)));
    let region = if is_refused { other_region(&r, c).await } else { None };
    StoreRecord { region: region.unwrap_or(r.region), ..r }
}

/// Deletes several objects at once, as garbage collection does it.
async fn deleted(store: &Arc<dyn ObjectStore>, keys: [String; 3]) -> Result<String, StoreError> {
    // MinIO closes each connection on which it has refused a conditional create. The client may learn of that from its
    // next request there only.
    const TRIES: u32 = RACERS + 1;
    tried(TRIES, || store.put(&keys[1], Bytes::from_static(b"b"), PutMode::Any)).await?;
    tried(TRIES, || store.delete(&keys)).await?;
    for key in &keys {
        match tried(TRIES, || store.get(key, None)).await {
            Err(StoreError::NotFound) => {}
            Ok(_) => return Err(StoreError::Refused("an object is still there after its deletion".into())),
            Err(e) => return Err(e),
        }
    }
    Ok("ok".into())
}

/// Not required: object names are unique by construction (PROTOCOL 31).
async fn conditional(store: &Arc<dyn ObjectStore>, nonce: u64) -> ProbeCheck {
    let key = format!("fusefs-probe/{nonce:016x}/c");
    let racers = (0..RACERS).map(|i| {
        let (store, key) = (store.clone(), key.clone());
        async move { store.put(&key, Bytes::from(vec![i as u8; 64]), PutMode::IfAbsent).await }
    });
    let results = futures::future::join_all(racers).await;
    let winners = results.iter().filter(|r| r.is_ok()).count();
    let losers = results.iter().filter(|r| matches!(r, Err(StoreError::Exists | StoreError::Busy(_)))).count();
    let result = match results.into_iter().find_map(|r| r.err().filter(|e| !matches!(e, StoreError::Exists))) {
        _ if winners == 1 && losers == RACERS as usize - 1 => Ok(format!("ok: 1 winner of {RACERS}")),
        Some(e) if winners <= 1 => Err(e),
        _ => Err(StoreError::Refused(format!(
            "{winners} of {RACERS} racing creators won; conditional creates are not used"
        ))),
    };
    check("conditional-create", false, result)
}

/// A probe is no retry loop, but one lost packet must not make it refuse a store.
async fn retry_once<T, F: Future<Output = Result<T, StoreError>>>(mut f: impl FnMut() -> F) -> Result<T, StoreError> {
    match f().await {
        Err(StoreError::Busy(_) | StoreError::Broken(_)) => f().await,
        other => other,
    }
}

/// For requests to a store that has responded before, so that a connection that breaks says nothing about the store.
async fn tried<T, F: Future<Output = Result<T, StoreError>>>(
    tries: u32,
    mut f: impl FnMut() -> F,
) -> Result<T, StoreError> {
    let mut last = f().await;
    for _ in 1..tries {
        match last {
            Err(StoreError::Busy(_) | StoreError::Broken(_) | StoreError::Unreachable(_)) => last = f().await,
            done => return done,
        }
    }
    last
}

fn same(got: &[u8], want: &[u8]) -> Result<String, StoreError> {
    if got == want {
        return Ok("ok".into());
    }
    Err(StoreError::Broken(format!("{} bytes came back, not the {} that were written", got.len(), want.len())))
}

pub(super) fn check(name: &str, required: bool, r: Result<String, StoreError>) -> ProbeCheck {
    let fault = r.as_ref().err().map(StoreError::fault);
    let (ok, detail) = match r {
        Ok(d) => (true, d),
        Err(e) => (false, e.to_string()),
    };
    ProbeCheck { name: name.into(), ok, required, detail, fault }
}

/// Owner named by the marker, None without one. `store` is rooted at the record's prefix ([`open_prefix`]).
pub async fn read_marker(store: &dyn ObjectStore) -> Result<Option<ClusterId>, StoreError> {
    Ok(read_ownership(store).await?.map(|(owner, _)| owner))
}

/// As [`read_marker`], with the marker's generation, which each restore raises.
pub async fn read_ownership(store: &dyn ObjectStore) -> Result<Option<(ClusterId, u64)>, StoreError> {
    let body = match retry_once(|| store.get(MARKER, None)).await {
        Ok(b) => b,
        Err(StoreError::NotFound) => return Ok(None),
        Err(e) => return Err(e),
    };
    let text = std::str::from_utf8(&body).unwrap_or("");
    let id = text.lines().find_map(|l| l.strip_prefix("cluster ")).and_then(|h| h.parse().ok());
    let generation = text.lines().find_map(|l| l.strip_prefix("generation ")).and_then(|n| n.parse().ok());
    let found = id.map(|id| Some((id, generation.unwrap_or(0))));
    found.ok_or_else(|| StoreError::Refused(format!("the object {MARKER} is not a fusefs marker")))
}

/// When an object was written, by the store's own clock (Unix ns). None: the store does not say.
pub async fn written_at(r: &StoreRecord, c: &StoreCredentials, key: &str) -> Result<Option<u64>, StoreError> {
    let key = super::join_prefix(&r.prefix, key);
    match r.kind {
        StoreKind::Dir => {
            let path = std::path::Path::new(&r.endpoint).join(key);
            let modified = tokio::task::spawn_blocking(move || path.metadata()?.modified()).await;
            let modified = modified.unwrap_or_else(|e| Err(std::io::Error::other(e)));
            let since = modified.map_err(|e| StoreError::Broken(e.to_string()))?.duration_since(std::time::UNIX_EPOCH);
            Ok(since.ok().and_then(|since| since.as_nanos().try_into().ok()))
        }
        #[cfg(feature = "s3")]
        StoreKind::S3 => {
            let store = super::s3::S3Store::open(r, c, PROBE_TIMEOUTS)?;
            retry_once(|| store.written_at(&key)).await
        }
        _ => open_prefix(r, c).map(|_| None),
    }
}

/// The time by the store's own clock, from an object that is written for this (Unix ns).
pub async fn time_of_store(r: &StoreRecord, c: &StoreCredentials, nonce: u64) -> Result<Option<u64>, StoreError> {
    let (store, key) = (open_prefix(r, c)?, format!("fusefs-probe/{nonce:016x}/a"));
    retry_once(|| store.put(&key, Bytes::from_static(b"a"), PutMode::Any)).await?;
    let now = written_at(r, c, &key).await;
    if store.delete(&[key]).await.is_err() {
        tokio::spawn(tidy(store, nonce));
    }
    now
}

/// Checks that a store's new address leads to the same objects: it has the cluster's marker. A copy has that too, so an
/// object that the old address accepts must also appear at the new one.
/// If the old address does not respond, nothing can tell a copy from the store.
pub async fn check_address(
    old: &StoreRecord,
    new: &StoreRecord,
    credentials: &StoreCredentials,
    cluster: ClusterId,
    nonce: u64,
) -> Result<(), String> {
    let there = open_prefix(new, credentials).map_err(|e| e.to_string())?;
    match read_marker(there.as_ref()).await.map_err(|e| e.to_string())? {
        Some(owner) if owner == cluster => {}
        Some(owner) => return Err(format!("its marker names the cluster {owner}")),
        None => return Err(format!("it has no object {MARKER}")),
    }
    let Ok(here) = open_prefix(old, credentials) else { return Ok(()) };
    let key = format!("fusefs-probe/{nonce:016x}/a");
    let is_ours = read_marker(here.as_ref()).await.is_ok_and(|owner| owner == Some(cluster));
    if !is_ours || retry_once(|| here.put(&key, "address".into(), PutMode::Any)).await.is_err() {
        return Ok(());
    }
    let seen = retry_once(|| there.get(&key, None)).await;
    let _ = here.delete(&[key]).await; // a leftover of a few bytes does no harm
    seen.map(drop).map_err(|e| format!("it is a copy, and the old address still takes writes; stop that first ({e})"))
}

/// Takes the prefix from the cluster that owns it, for a restore.
pub async fn take_marker(store: &dyn ObjectStore, cluster: ClusterId, generation: u64) -> Result<(), StoreError> {
    let body = format!("fusefs marker 1\ncluster {cluster}\ngeneration {generation}\n");
    store.put(MARKER, body.into(), PutMode::Any).await
}

/// Claims the prefix for this cluster, or refuses when another one owns it. Idempotent.
pub async fn claim_marker(store: &dyn ObjectStore, cluster: ClusterId) -> Result<(), StoreError> {
    if read_marker(store).await?.is_none() {
        let body = Bytes::from(format!("fusefs marker 1\ncluster {cluster}\n"));
        match store.put(MARKER, body.clone(), PutMode::IfAbsent).await {
            Ok(()) | Err(StoreError::Exists) => {}
            // It knows no conditional creates. Some such stores close the connection.
            Err(StoreError::Refused(_)) => tried(2, || store.put(MARKER, body.clone(), PutMode::Any)).await?,
            Err(e) => return Err(e),
        }
    }
    match read_marker(store).await? {
        Some(owner) if owner == cluster => Ok(()),
        Some(owner) => Err(StoreError::Denied(format!(
            "the bucket prefix belongs to another cluster ({owner}); if that one is lost, see `fusefs backup restore`"
        ))),
        None => Err(StoreError::Refused("the marker vanished after it was written".into())),
    }
}

/// Gives the prefix up.
pub async fn remove_marker(store: &dyn ObjectStore) -> Result<(), StoreError> {
    store.delete(&[MARKER.to_string()]).await
}

/// Credentials by the standard chain of the S3 SDK (environment, profile, web identity, instance): masters and
/// `fusefs dev` only (PROTOCOL 50). None when the chain finds nothing. A profile may use SSO, a role or
/// `credential_process`.
#[cfg(feature = "s3")]
pub async fn standard_credentials() -> Result<Option<StoreCredentials>, StoreError> {
    use aws_config::{environment::EnvironmentVariableRegionProvider, meta::region::RegionProviderChain};
    use aws_credential_types::provider::ProvideCredentials;
    use aws_credential_types::provider::error::CredentialsError;
    // The region of the STS that gives a role. The SDK's own chain would ask a metadata server for it: where there is
    // none, that takes seconds.
    let region = RegionProviderChain::first_try(EnvironmentVariableRegionProvider::new())
        .or_else(aws_config::profile::ProfileFileRegionProvider::new())
        .or_else("us-east-1");
    let config = aws_config::defaults(aws_config::BehaviorVersion::latest())
        .region(region)
        .http_client(super::s3_http::chain_client())
        .load();
    let found = async { Some(config.await.credentials_provider()?.provide_credentials().await) };
    let c = match tokio::time::timeout(CHAIN_MAX, found).await {
        Ok(Some(Ok(c))) => c,
        Ok(None | Some(Err(CredentialsError::CredentialsNotLoaded(_)))) => return Ok(None),
        Ok(Some(Err(e))) => return Err(StoreError::Denied(super::s3_errors::chain(&e))),
        Err(_) => {
            let seconds = CHAIN_MAX.as_secs();
            return Err(StoreError::Config(format!(
                "the AWS credential chain gave none within {seconds} s; set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY for the masters, or name a credential with --credential"
            )));
        }
    };
    let expires = c.expiry().and_then(|t| t.duration_since(std::time::UNIX_EPOCH).ok());
    Ok(Some(StoreCredentials {
        access_key: c.access_key_id().into(),
        secret_key: c.secret_access_key().into(),
        session_token: c.session_token().unwrap_or("").into(),
        expires_ns: expires.map_or(0, |d| d.as_nanos() as u64),
        authorities: String::new(),
        coding: None,
    }))
}

/// Without the `s3` feature there is no standard chain.
#[cfg(not(feature = "s3"))]
pub async fn standard_credentials() -> Result<Option<StoreCredentials>, StoreError> {
    Err(StoreError::Config("this build has no S3 support; build with --features s3".into()))
}
