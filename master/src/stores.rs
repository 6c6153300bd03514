//! Object stores: secrets by name, probes, markers. A secret is read when it is needed, and never logged or replicated
//! (PROTOCOL 50). Only those that expire are kept, for a while ([`RoleKeys`]).

pub(crate) mod keys;
pub(crate) mod marker;
pub(crate) mod owner_note;
pub(crate) mod probes;
pub(crate) mod uses;

use crate::stores::{
    keys::{master::MasterKeys, role::RoleKeys, volume::VolumeKeys},
    probes::SharedProbes,
    uses::StoreUses,
};
use async_trait::async_trait;
use fusefs_data_path::{
    ObjectStore, StoreError,
    coding::data_key,
    object::{self, KeySource, NoKeys, StoreKeys, probe},
};
use fusefs_types::{
    Cause, Clock, ClusterId, FsError, StoreFault, StoreId,
    cluster::{
        CodingKey, MasterRefusal, MountAccess, ProbeCheck, SourceRecord, StoreCoding, StoreCredentials, StoreKind,
        StoreRecord, StoreSts, VOLUME_KEYS_CHECK,
    },
};
use parking_lot::Mutex;
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Pause between two looks whether a role has failed to give newer keys.
const ROLE_LOOK: Duration = Duration::from_secs(15);

/// The CAs of stores whose credential names none. Mounts and metanodes get them with the keys.
static CA_BUNDLE: LazyLock<String> = LazyLock::new(|| {
    let checked = |pem: String| match fusefs_wire::check_authorities(pem.as_bytes()) {
        Ok(()) => Ok(pem),
        Err(why) => Err(format!("AWS_CA_BUNDLE is ignored: {why}")),
    };
    let bundle = fusefs_wire::aws_ca_bundle().and_then(|pem| pem.map(checked).transpose());
    bundle.inspect_err(|why| tracing::warn!("{why}")).ok().flatten().unwrap_or_default()
});

/// Access to object stores with the secrets of this master.
#[derive(Clone)]
pub struct Stores {
    credentials_dir: Option<PathBuf>,
    pub(crate) master_keys: Arc<MasterKeys>,
    role: Arc<RoleKeys>,
    volume_keys: Arc<VolumeKeys>,
    probes: Arc<SharedProbes>,
    pub(crate) uses: Arc<StoreUses>,
    /// Stores whose probe has failed, until the job `check-keys` takes them.
    pub(crate) suspects: Arc<Mutex<BTreeSet<StoreId>>>,
    clock: Arc<dyn Clock>,
}

/// The keys of one store, for work that may take longer than they last.
struct OwnKeys {
    stores: Stores,
    store: StoreRecord,
}

#[async_trait]
impl KeySource for OwnKeys {
    async fn keys(&self) -> Result<StoreKeys, NoKeys> {
        Ok(self.stores.keys(&self.store).await?)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Secret {
    access_key: String,
    secret_key: String,
    #[serde(default)]
    session_token: String,
    /// File with the certificates of the store's authority.
    #[serde(default)]
    ca_file: Option<PathBuf>,
}

/// Why a text is no [`Secret`]. The parser's message may quote the secret, so it is not passed on.
fn mistake_in(text: &str) -> String {
    const KEYS: [&str; 4] = ["access_key", "secret_key", "session_token", "ca_file"];
    let is_word = |key: &str| key.len() <= 24 && key.bytes().all(|b| b.is_ascii_lowercase() || b"_-".contains(&b));
    let table: toml::Table = text.parse().unwrap_or_default();
    match table.keys().find(|key| !KEYS.contains(&key.as_str())) {
        Some(key) if is_word(key) => format!("has the unknown key {key}; it takes {}", KEYS.join(", ")),
        Some(_) => format!("has an unknown key; it takes {}", KEYS.join(", ")),
        None => "needs access_key and secret_key as TOML strings".into(),
    }
}

/// Checked here, because a bad certificate would end all processes that use the store. Each mount gets them.
fn authorities(credential: &str, file: &Path) -> Result<String, MasterRefusal> {
    let text = fusefs_wire::read_config(file).map_err(|e| e.to_string());
    let text = text.map(|pem| String::from_utf8_lossy(&fusefs_wire::tidy_pem(&pem)).into_owned());
    let checked = text.and_then(|text| fusefs_wire::check_authorities(text.as_bytes()).map(|()| text));
    checked.map_err(|e| refuse(format!("credential {credential}: {} has no usable certificates: {e}", file.display())))
}

/// Each store had keys when it was added. Those that are missing now will be there again: the provider of a role is
/// away, or an operator replaces a file. So clients wait, and applications get no error.
fn refuse(message: String) -> MasterRefusal {
    MasterRefusal { error: FsError::Unavailable, message, leader: None, cause: None }
}

/// The check of a store whose STS gives no keys.
fn no_volume_keys(detail: String) -> ProbeCheck {
    ProbeCheck { name: VOLUME_KEYS_CHECK.into(), ok: false, required: true, detail, fault: None }
}

/// The result of [`object::check_part_keys`] as a check of a probe.
pub(crate) fn sts_check(tried: Result<String, StoreError>) -> ProbeCheck {
    match tried {
        Ok(detail) => ProbeCheck { ok: true, ..no_volume_keys(detail) },
        Err(error) => no_volume_keys(error.to_string()),
    }
}

impl Stores {
    /// Reads named credentials from this directory.
    pub fn new(credentials_dir: Option<PathBuf>, clock: Arc<dyn Clock>) -> Stores {
        let (role, volume_keys) = (RoleKeys::new(clock.clone()), VolumeKeys::new(clock.clone()));
        Stores {
            master_keys: Arc::new(MasterKeys::new(credentials_dir.clone())),
            credentials_dir,
            role: Arc::new(role),
            volume_keys: Arc::new(volume_keys),
            probes: Arc::default(),
            uses: Arc::default(),
            suspects: Arc::default(),
            clock,
        }
    }

    /// How long the keys of the standard chain, or those of volumes, are still good, if their provider gives no newer
    /// ones now.
    pub(crate) fn keys_ending(&self) -> Option<Duration> {
        self.role.ending().into_iter().chain(self.volume_keys.ending()).min()
    }

    /// Repeats failed requests to the standard chain, until the returned future is dropped.
    pub(crate) async fn follow_role(&self) {
        loop {
            sleep_until(Instant::now() + ROLE_LOOK).await;
            self.role.ask_again(object::standard_credentials()).await;
        }
    }

    async fn keys(&self, store: &StoreRecord) -> Result<StoreKeys, MasterRefusal> {
        Ok(StoreKeys::new(self.credentials(store).await?, self.clock.wall_ns()))
    }

    /// All secrets of a store.
    pub async fn credentials(&self, store: &StoreRecord) -> Result<StoreCredentials, MasterRefusal> {
        let key = self.master_keys.store_key(store).map_err(|e| refuse(format!("store {}: {e}", store.name)))?;
        Ok(StoreCredentials { coding: key.map(CodingKey::Store), ..self.bucket_credentials(store).await? })
    }

    /// Secrets of its bucket: by name from the credentials directory, or the standard chain for an empty name.
    pub(crate) async fn bucket_credentials(&self, store: &StoreRecord) -> Result<StoreCredentials, MasterRefusal> {
        if store.kind != StoreKind::S3 {
            return Ok(StoreCredentials::default());
        }
        let cause = Some(Cause::Store(store.id, StoreFault::NoKeys));
        let mut keys = self.s3_keys(store).await.map_err(|refusal| MasterRefusal { cause, ..refusal })?;
        if keys.authorities.is_empty() && !store.endpoint.starts_with("http://") {
            keys.authorities.clone_from(&CA_BUNDLE);
        }
        Ok(keys)
    }

    async fn s3_keys(&self, store: &StoreRecord) -> Result<StoreCredentials, MasterRefusal> {
        if store.credential.is_empty() {
            return match self.role.get(object::standard_credentials()).await {
                Ok(Some(c)) => Ok(c),
                Ok(None) => Err(refuse(format!(
                    "store {} names no credential and this master has none in its environment; name one with \
                     --credential and put it into the directory of the masters' --credentials-dir",
                    store.name
                ))),
                Err(e) => Err(refuse(format!("credentials of store {}: {e}", store.name))),
            };
        }
        self.named(&store.credential)
    }

    /// Keys for a mount, which has this part of a store. With an STS they open nothing else, and `reads`: they only
    /// read. Where it gives none now, the mount waits: it never gets more than it should.
    pub(crate) async fn mount_credentials(
        &self,
        part: &StoreRecord,
        sts: Option<StoreSts>,
        reads: bool,
    ) -> Result<StoreCredentials, MasterRefusal> {
        let own = self.credentials(part).await?;
        let coding = data_key(part, &own).map_err(|e| refuse(e.to_string()))?.map(CodingKey::Data);
        let Some(sts) = sts else { return Ok(StoreCredentials { coding, ..own }) };
        let made = self.volume_keys.get(part, own, sts, reads).await.map(|made| StoreCredentials { coding, ..made });
        made.map_err(|e| refuse(format!("keys of a volume on store {}: {e}", part.name)))
    }

    /// What the readers of a source get.
    pub(crate) async fn source_credentials(&self, source: &SourceRecord) -> Result<StoreCredentials, MasterRefusal> {
        if source.is_anonymous {
            return Ok(StoreCredentials { authorities: CA_BUNDLE.clone(), ..StoreCredentials::default() });
        }
        let own = self.bucket_credentials(&source.place).await?;
        let Some(sts) = source.sts.clone() else { return Ok(own) };
        let made = self.volume_keys.of_source(source.place.clone(), own, sts).await;
        made.map_err(|e| refuse(format!("keys of source {}: {e}", source.place.name)))
    }

    fn named(&self, name: &str) -> Result<StoreCredentials, MasterRefusal> {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if !name.chars().all(plain) || name.starts_with('.') {
            return Err(refuse(format!("credential name {name:?} is not allowed: letters, digits, '-', '_' and '.'")));
        }
        let Some(dir) = &self.credentials_dir else {
            return Err(refuse(format!(
                "credential {name} is asked for, but this master was started without --credentials-dir"
            )));
        };
        let one = |file: &str| fusefs_wire::read_config_text(dir.join(name).join(file)).map(|s| s.trim().to_owned());
        if dir.join(name).is_dir() {
            let (access, secret) = (one("access_key"), one("secret_key"));
            let (Ok(access_key), Ok(secret_key)) = (access, secret) else {
                return Err(refuse(format!(
                    "credential {name}: {} needs the files access_key and secret_key",
                    dir.join(name).display()
                )));
            };
            let session_token = one("session_token").unwrap_or_default();
            let file = dir.join(name).join(fusefs_wire::CA_FILE);
            let authorities = if file.exists() { authorities(name, &file)? } else { String::new() };
            return Ok(StoreCredentials {
                access_key,
                secret_key,
                session_token,
                expires_ns: 0,
                authorities,
                coding: None,
            });
        }
        let file = dir.join(format!("{name}.toml"));
        let text = fusefs_wire::read_config_text(&file)
            .map_err(|e| refuse(format!("credential {name}: cannot read {}: {e}", file.display())))?;
        let s: Secret = toml::from_str(&text)
            .map_err(|_| refuse(format!("credential {name}: {} {}", file.display(), mistake_in(&text))))?;
        Ok(StoreCredentials {
            access_key: s.access_key,
            secret_key: s.secret_key,
            session_token: s.session_token,
            expires_ns: 0,
            coding: None,
            authorities: s.ca_file.map_or_else(|| Ok(String::new()), |file| authorities(name, &file))?,
        })
    }

    /// Probes a store: is it reachable, does it do what we need, is its prefix ours? The last check claims the prefix
    /// for this cluster when all required ones passed, and with an STS its keys are tried. Calls at the same time share
    /// a probe.
    pub async fn probe(
        &self,
        store: &StoreRecord,
        sts: Option<&StoreSts>,
        cluster: ClusterId,
        nonce: u64,
    ) -> Vec<ProbeCheck> {
        let checks = self.probes.get(store.id, self.probe_alone(store, sts, cluster, nonce)).await;
        self.suspects.lock().extend(probe::verdict(&checks).is_err().then_some(store.id));
        checks
    }

    /// A probe that is not shared, for an address that the store does not have yet.
    pub(crate) async fn probe_alone(
        &self,
        store: &StoreRecord,
        sts: Option<&StoreSts>,
        cluster: ClusterId,
        nonce: u64,
    ) -> Vec<ProbeCheck> {
        let mut checks = store.settings_in(&self.probe_now(store, cluster, nonce).await);
        if let Some(sts) = sts {
            let usable = probe::verdict(&checks).is_ok();
            let untried = || no_volume_keys("not tried, as the store cannot be used".into());
            checks.push(if usable { self.check_sts(store, sts, nonce).await } else { untried() });
        }
        checks.extend(self.master_keys.check(store));
        checks
    }

    /// Writes a missing marker again. False: it was there, or the store fails, which a probe reports.
    pub(crate) async fn replace_marker(&self, store: &StoreRecord, cluster: ClusterId) -> bool {
        let Ok(keys) = self.credentials(store).await else { return false };
        let Ok(objects) = probe::open_prefix(store, &keys) else { return false };
        probe::read_marker(&*objects).await == Ok(None) && probe::claim_marker(&*objects, cluster).await.is_ok()
    }

    /// The region of a store that refuses the one in its record.
    pub(crate) async fn other_region(&self, store: &StoreRecord) -> Option<String> {
        let is_refused = store.probe.iter().any(|check| check.fault == Some(StoreFault::WrongRegion));
        if is_refused { probe::other_region(store, &self.credentials(store).await.ok()?).await } else { None }
    }

    /// Whether an STS gives keys for single volumes of a store.
    pub(crate) async fn check_sts(&self, store: &StoreRecord, sts: &StoreSts, nonce: u64) -> ProbeCheck {
        match self.credentials(store).await {
            Ok(own) => sts_check(object::check_part_keys(store, &own, sts, nonce).await),
            Err(r) => no_volume_keys(r.message),
        }
    }

    /// How signed URLs can confine the mounts of a store.
    pub(crate) async fn check_signing(&self, store: &StoreRecord, nonce: u64) -> Result<MountAccess, StoreError> {
        let own = self.bucket_credentials(store).await.map_err(|r| StoreError::AwaitsKeys(r.message))?;
        let access = Box::pin(object::check_signed_urls(store, &own, self.clock.clone(), nonce)).await?;
        Ok(if fusefs_types::hooks::injected("relays-uploads") { MountAccess::Relayed } else { access })
    }

    async fn probe_now(&self, store: &StoreRecord, cluster: ClusterId, nonce: u64) -> Vec<ProbeCheck> {
        let failed = crate::stores::probes::failed;
        let credentials = match self.bucket_credentials(store).await {
            Ok(c) => c,
            Err(r) => return vec![failed("credentials", r.into())],
        };
        let mut checks = probe::probe_record(store, &credentials, nonce).await;
        // A store that was accepted without a listing goes on serving volumes.
        let is_new = !store.is_probed();
        checks.iter_mut().filter(|check| check.name == "list").for_each(|check| check.required = is_new);
        if is_new && probe::verdict(&checks).is_ok() {
            checks.extend(Box::pin(self.plan_coding(store)).await.err().map(|why| failed("coding", why.into())));
        }
        if probe::verdict(&checks).is_ok() {
            let claimed = match probe::open_prefix(store, &credentials) {
                Ok(s) if is_new => probe::claim_marker(s.as_ref(), cluster).await.map_err(|e| e.of(store.id)),
                Ok(s) => marker::confirm(s.as_ref(), store, cluster).await,
                Err(e) => Err(e.of(store.id)),
            };
            checks.push(match claimed {
                Ok(()) => ProbeCheck {
                    name: "marker".into(),
                    ok: true,
                    required: true,
                    detail: format!("ours: {cluster}"),
                    fault: None,
                },
                Err(e) => failed("marker", e),
            });
        }
        checks
    }

    /// Everything below a store's prefix, as it is stored.
    pub(crate) async fn open_raw(&self, store: &StoreRecord) -> Result<Arc<dyn ObjectStore>, String> {
        let credentials = self.bucket_credentials(store).await.map_err(|r| r.message)?;
        object::open_whole(&store.with_coding(&StoreCoding::default()), &credentials).map_err(|e| e.to_string())
    }

    /// See [`MasterKeys::plan`].
    pub(crate) async fn plan_coding(&self, store: &StoreRecord) -> Result<StoreCoding, String> {
        self.master_keys.plan(&*self.open_raw(store).await?, &store.coding()).await.map_err(|e| e.to_string())
    }

    /// Opens a store's space for this cluster.
    pub async fn open(&self, store: &StoreRecord) -> Result<Arc<dyn ObjectStore>, MasterRefusal> {
        let source = Arc::new(OwnKeys { stores: self.clone(), store: store.clone() });
        let opened = object::open_renewed(store, self.keys(store).await?, 0, source);
        let opened = opened.inspect(|objects| self.uses.begin(&store.name, objects));
        opened.map_err(|e| refuse(format!("store {}: {e}", store.name)))
    }
}

/// A store with its credentials, for catalogs and images.
pub(crate) struct WholeStore {
    pub record: StoreRecord,
    pub credentials: StoreCredentials,
    /// Everything below its prefix.
    pub objects: Arc<dyn ObjectStore>,
}

impl Stores {
    /// Opens everything below a store's prefix.
    pub(crate) async fn open_whole(&self, record: StoreRecord) -> Result<WholeStore, MasterRefusal> {
        let credentials = self.credentials(&record).await?;
        let objects = object::open_whole(&record, &credentials);
        let objects = objects.map_err(|e| refuse(format!("store {}: {e}", record.name)))?;
        self.uses.begin(&record.name, &objects);
        Ok(WholeStore { record, credentials, objects })
    }
}

/// A refusal of a store whose probe failed.
pub fn unusable(store: &StoreRecord, checks: &[ProbeCheck]) -> Option<MasterRefusal> {
    let reasons = probe::verdict(checks).err()?;
    let place = fusefs_cluster_state::store_place(store);
    Some(MasterRefusal {
        error: FsError::Invalid,
        message: format!("store {} ({place}) cannot be used: {reasons}", store.name),
        leader: None,
        cause: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Midnight;

    impl Clock for Midnight {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    /// Checks: SEMANTICS rotation.
    #[test]
    fn keys_that_are_missing_are_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::new(Some(dir.path().to_owned()), Arc::new(Midnight));
        let told = || stores.named("main").map(|keys| keys.secret_key).map_err(|refusal| refusal.error);
        assert_eq!(told(), Err(FsError::Unavailable));
        let write = |text: &str| std::fs::write(dir.path().join("main.toml"), text).unwrap();
        write("access_key = \"a\"\nsecret_k");
        assert_eq!(told(), Err(FsError::Unavailable), "it is being written");
        write("access_key = \"a\"\nsecret_key = \"b\"\n");
        assert_eq!(told(), Ok("b".to_owned()));
    }

    #[test]
    fn a_store_may_have_an_authority_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        fusefs_wire::init(dir.path()).unwrap();
        let stores = Stores::new(Some(dir.path().to_owned()), Arc::new(Midnight));
        let told = |file: &str| {
            let keys = format!("access_key = 'a'\nsecret_key = 'b'\nca_file = '{}'\n", dir.path().join(file).display());
            std::fs::write(dir.path().join("main.toml"), keys).unwrap();
            stores.named("main").map(|keys| keys.authorities).map_err(|refusal| refusal.message)
        };
        assert!(told(fusefs_wire::CA_FILE).unwrap().starts_with("-----BEGIN CERTIFICATE"));
        for bad in ["missing", fusefs_wire::KEY_FILE] {
            assert!(told(bad).unwrap_err().contains("has no usable certificates"), "{bad}");
        }
    }
}
