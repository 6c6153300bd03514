//! What a mount's processes get in place of the cluster token: a token for their volume and attach generation only.

use crate::{
    CsiResult, Masters,
    node::io_fault,
    valid::{NodeName, VolumeName},
};
use bytes::Bytes;
use fusefs_types::{
    Clock, FsError, MountId, VolumeId,
    auth::{ClusterToken, CredentialSource, access_words, mount_expiry},
    limits,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;

/// How long a renewal may take: it holds the volume meanwhile, and is tried again soon.
pub(super) const RENEW_PATIENCE: Duration = Duration::from_secs(2);
/// While a metanode does not know the newest cluster token, the masters make mount tokens with the one before. A mount
/// gets another one after this time, in seconds.
const OTHER_TOKEN_S: u64 = 60;
/// A plugin with a credential of its node cannot see with which cluster token a mount token was made. A mount gets
/// another one after this time, in seconds.
const UNSEEN_TOKEN_S: u64 = 300;
/// Nanoseconds in a second.
const NS_PER_S: u64 = 1_000_000_000;

/// Asks the masters for mount tokens of this node, and knows when a mount needs another one.
#[derive(Clone)]
pub struct MountTokens {
    masters: Masters,
    node: NodeName,
    own: CredentialSource,
    clock: Arc<dyn Clock>,
    /// Seconds for which the last one was good.
    life_s: Arc<AtomicU64>,
    /// Tokens that were not made with a cluster token that this plugin has. Mounts keep them until this time, in
    /// seconds since 1970.
    others: Arc<Mutex<BTreeMap<Bytes, u64>>>,
}

impl MountTokens {
    /// For `node`. `own` has the cluster token, with which mount tokens are made, or an access token of this node.
    pub fn new(masters: Masters, node: NodeName, own: CredentialSource, clock: Arc<dyn Clock>) -> MountTokens {
        let life_s = Arc::new(limits::MOUNT_TOKEN_S.into());
        MountTokens { masters, node, own, clock, life_s, others: Arc::default() }
    }

    fn now_s(&self) -> u64 {
        self.clock.wall_ns() / NS_PER_S
    }

    /// Seconds for which a mount token is still good, if it was made with the present cluster token.
    fn left_s(&self, token: &[u8]) -> Option<u64> {
        let claim = ClusterToken::new(&self.own.present()).ok()?.mount_claim(token, 0).ok()?;
        Some(claim.expires_s.saturating_sub(self.now_s()))
    }

    /// Whether a mount that has `held` needs another credential: half of its time is over, or the cluster token has
    /// changed since. It does not matter which plugin gave it out, and when.
    pub fn is_due(&self, held: &[u8]) -> bool {
        if held == self.own.present() {
            return false; // a mount without a controller has the cluster token itself
        }
        match self.left_s(held) {
            Some(left) => left <= self.life_s.load(Ordering::Relaxed) / 2,
            None => !self.others.lock().get(held).is_some_and(|until| self.is_ahead(*until)),
        }
    }

    /// Whether a time of [`MountTokens::others`] is still to come. One that is far ahead is that of a clock that was
    /// wrong.
    fn is_ahead(&self, until_s: u64) -> bool {
        (1..=UNSEEN_TOKEN_S).contains(&until_s.saturating_sub(self.now_s()))
    }

    /// Seconds for which a mount keeps a token that was not made with a cluster token that this plugin has.
    fn keeps_s(&self, token: &[u8]) -> u64 {
        if access_words(&self.own.present()).is_none() {
            return OTHER_TOKEN_S;
        }
        let left = mount_expiry(token).unwrap_or(0).saturating_sub(self.now_s());
        UNSEEN_TOKEN_S.min(left / 2)
    }

    /// A mount token for a volume that is attached to this node. None: it was attached without the controller
    /// (generation 0), or the cluster has no cluster token.
    pub async fn get(&self, volume: &str, generation: u64) -> CsiResult<Option<Bytes>> {
        if generation == 0 {
            return Ok(None);
        }
        let token = self.masters.mount_token(volume, &self.node, generation).await?;
        match self.left_s(&token) {
            Some(life) => self.life_s.store(life, Ordering::Relaxed),
            None => {
                let mut others = self.others.lock();
                others.retain(|_, until| self.is_ahead(*until));
                others.insert(token.clone(), self.now_s() + self.keeps_s(&token));
            }
        }
        Ok((!token.is_empty()).then_some(token))
    }

    /// Whether a living client has a session under this attach generation. A node that may not ask, or whose volume was
    /// attached without the controller, does not know of any.
    pub async fn has_session(&self, volume: &str, generation: u64) -> CsiResult<bool> {
        if generation == 0 {
            return Ok(false);
        }
        match self.masters.has_session(volume, generation).await {
            Err(refusal) if matches!(refusal.error, FsError::Unauthenticated | FsError::NotFound) => Ok(false),
            found => Ok(found?),
        }
    }

    /// The number of a volume that is attached to this node.
    pub(super) async fn number_of(&self, volume: &str) -> CsiResult<Option<VolumeId>> {
        Ok(self.masters.list().await?.into_iter().find(|v| v.name == volume).map(|v| v.id))
    }

    /// Whether the masters say that a volume is deleted. With the right of a node, only its number can be asked for.
    /// Older masters never reply NotFound to that, so the cache of a deleted volume then stays until it is evicted.
    pub(super) async fn is_deleted(&self, name: &VolumeName, number: VolumeId) -> bool {
        if access_words(&self.own.present()).is_some() {
            return self.masters.publications(Some(number)).await.is_err_and(|r| r.error == FsError::NotFound);
        }
        self.masters.find(name).await.is_ok_and(|found| found.is_none_or(|v| v.id != number))
    }

    /// Reports to the masters that the node of a mount is alive. The next call makes up for one that fails.
    pub async fn vouch(&self, mount: MountId, generation: u64) {
        if let Err(refusal) = self.masters.vouch(mount, generation).await {
            tracing::debug!("cannot vouch for a mount: {}", refusal.message);
        }
    }

    /// Puts a mount token into `file`; false = there is none.
    pub async fn put(&self, file: &Path, volume: &str, generation: u64) -> CsiResult<bool> {
        let Some(token) = self.get(volume, generation).await? else { return Ok(false) };
        write(file, &token).map_err(|e| io_fault(format_args!("writing {}", file.display()), &e))?;
        Ok(true)
    }

    /// Replaces the token in `file` when it is time. A failure is logged, and the next call tries again.
    pub async fn renew(&self, file: &Path, volume: &str, generation: u64) {
        if !fusefs_wire::read_config(file).is_ok_and(|held| self.is_due(held.trim_ascii())) {
            return;
        }
        match timeout(RENEW_PATIENCE, self.put(file, volume, generation)).await {
            Ok(Ok(_)) => {}
            Ok(Err(fault)) => tracing::warn!(volume, "the mount token cannot be renewed: {}", fault.message),
            Err(_) => tracing::warn!(volume, "the mount token cannot be renewed: no master answers"),
        }
    }
}

/// Whole or not at all, for its owner only.
pub(super) fn write(file: &Path, token: &[u8]) -> io::Result<()> {
    let fresh = file.with_extension("new");
    match fs::remove_file(&fresh) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let mut out = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&fresh)?;
    out.write_all(token)?;
    out.sync_all()?;
    fs::rename(fresh, file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cluster;
    use async_trait::async_trait;
    use fusefs_types::{
        FsError, VolumeId,
        auth::{AccessClaim, AccessRole, MountClaim},
        cluster::{MasterCall, MasterRefusal, MasterReply},
    };
    use std::os::unix::fs::PermissionsExt;

    /// Seconds for which the masters' mount tokens are good.
    const LIFE: u64 = 20;

    /// Masters, their cluster token and the time.
    struct Fake {
        token: Mutex<&'static str>,
        second: AtomicU64,
    }

    impl Fake {
        fn token(&self) -> ClusterToken {
            ClusterToken::new(self.token.lock().as_bytes()).unwrap()
        }
        /// A plugin that starts now.
        fn plugin(self: &Arc<Self>) -> MountTokens {
            let (masters, node, fake) = (Masters::new(self.clone()), NodeName::parse("node-a").unwrap(), self.clone());
            let own = CredentialSource::new(move |_| fake.token().credential());
            MountTokens::new(masters, node, own, self.clone())
        }
    }

    impl Clock for Fake {
        fn wall_ns(&self) -> u64 {
            self.second.load(Ordering::Relaxed) * NS_PER_S
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    /// Knows generation 3; generation 4 is of a cluster without a token.
    #[async_trait]
    impl Cluster for Fake {
        async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
            let expires_s = self.second.load(Ordering::Relaxed) + LIFE;
            match call {
                MasterCall::MountToken(v, node, 3) if v == "vol" && node == "node-a" => {
                    let claim = MountClaim { volume: VolumeId(1), generation: 3, node, expires_s };
                    Ok(MasterReply::MountToken(self.token().mount_token(&claim)))
                }
                MasterCall::MountToken(_, _, 4) => Ok(MasterReply::MountToken(Bytes::new())),
                _ => Err(MasterRefusal {
                    error: FsError::Fenced,
                    message: "not attached".into(),
                    leader: None,
                    cause: None,
                }),
            }
        }
    }

    fn fake() -> Arc<Fake> {
        Arc::new(Fake { token: Mutex::new("the-first-cluster-token"), second: AtomicU64::new(1_000_000) })
    }

    #[tokio::test]
    async fn tokens_are_kept_private() {
        let dir = tempfile::tempdir().unwrap();
        let (file, tokens) = (dir.path().join("mount-token"), fake().plugin());
        for generation in [0, 4] {
            assert_eq!(tokens.put(&file, "vol", generation).await, Ok(false));
        }
        let fault = tokens.put(&file, "vol", 9).await.unwrap_err();
        assert_eq!(fault.code, tonic::Code::FailedPrecondition);
        assert!(!file.exists());
        assert_eq!(tokens.put(&file, "vol", 3).await, Ok(true));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    /// Checks: SEMANTICS rotation.
    #[tokio::test]
    async fn a_mount_gets_another_token_at_half_time_whatever_plugin_runs_then() {
        let dir = tempfile::tempdir().unwrap();
        let (file, fake) = (dir.path().join("mount-token"), fake());
        let mut tokens = fake.plugin();
        tokens.put(&file, "vol", 3).await.unwrap();
        let mut held = fs::read(&file).unwrap();
        // Whether the mount got another token after so many seconds.
        let mut renewed = async |tokens: &MountTokens, seconds: u64, generation: u64| {
            fake.second.fetch_add(seconds, Ordering::Relaxed);
            tokens.renew(&file, "vol", generation).await;
            let now = fs::read(&file).unwrap();
            std::mem::replace(&mut held, now.clone()) != now
        };
        assert!(!renewed(&tokens, 9, 3).await);
        assert!(!renewed(&tokens, 1, 9).await, "a refusal takes nothing away");
        assert!(renewed(&tokens, 0, 3).await);
        for _ in 0..10 {
            tokens = fake.plugin(); // it does not know how long tokens are good before it has got one
            assert!(renewed(&tokens, 7, 3).await);
        }
        assert!(!renewed(&tokens, 7, 3).await);
        *fake.token.lock() = "the-second-cluster-token";
        assert!(renewed(&tokens, 0, 3).await, "the old one is good until the next change");
        assert!(!renewed(&tokens, 0, 3).await);
    }

    #[tokio::test]
    async fn masters_that_still_use_the_cluster_token_before_are_asked_once_a_minute() {
        let fake = fake();
        let (masters, node) = (Masters::new(fake.clone()), NodeName::parse("node-a").unwrap());
        let own = Bytes::from_static(b"the-second-cluster-token").into();
        let tokens = MountTokens::new(masters, node, own, fake.clone());
        let held = tokens.get("vol", 3).await.unwrap().unwrap();
        assert!(!tokens.is_due(&held));
        fake.second.fetch_add(OTHER_TOKEN_S, Ordering::Relaxed);
        assert!(tokens.is_due(&held));
    }

    #[tokio::test]
    async fn a_plugin_without_the_cluster_token_renews_by_the_clock_alone() {
        let fake = fake();
        let (masters, node) = (Masters::new(fake.clone()), NodeName::parse("node-a").unwrap());
        let (role, volume, name) = (AccessRole::Node, VolumeId(0), "node-a".to_owned());
        let claim = AccessClaim { id: 0, role, volume, read_only: false, node: name, expires_s: u64::MAX };
        let tokens = MountTokens::new(masters, node, fake.token().access_token(&claim).into(), fake.clone());
        let held = tokens.get("vol", 3).await.unwrap().unwrap();
        fake.second.fetch_add(LIFE / 2 - 1, Ordering::Relaxed);
        assert!(!tokens.is_due(&held));
        fake.second.fetch_add(1, Ordering::Relaxed);
        assert!(tokens.is_due(&held));
    }

    #[test]
    fn a_mount_without_a_controller_follows_the_cluster_token() {
        let fake = fake();
        let (tokens, held) = (fake.plugin(), fake.token().credential());
        assert!(!tokens.is_due(&held));
        *fake.token.lock() = "the-second-cluster-token";
        assert!(tokens.is_due(&held));
    }
}
