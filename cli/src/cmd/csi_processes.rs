//! What runs in pods besides the CSI driver, and how the driver's node half makes mounts for them.

use super::{handed, mount};
use crate::{
    args::{Cli, CliCommand, FusePodArgs, KeeperArgs, MountArgs, MountdArgs, RecoveryArg},
    cluster::{components, credential, proof},
};
use anyhow::{Context, Result};
use async_trait::async_trait;
use bytes::Bytes;
use clap::Parser;
use fusefs_csi_driver::{
    CsiResult, Fault,
    runtime::{
        MountSpec, MountTokens, mountd,
        pod::{MountMaker, MountRequest},
    },
};
use fusefs_mount_host::{keeper::server, supervisor, sys};
use fusefs_types::{MountId, auth::access_words};
use fusefs_wire::authorities;
use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

/// Between two tries to listen while the directory does not belong to this user yet: the node plugin gives it away.
const LISTEN_AGAIN_MS: u8 = 200;

/// Serves until killed.
pub fn node_keeper(a: &KeeperArgs) -> Result<()> {
    sys::close_inherited();
    crate::process::raise_descriptors();
    loop {
        match server::run_shared(&a.socket) {
            Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound) => {
                tracing::warn!(socket = %a.socket.display(), "the node plugin has not prepared the directory yet: {e}");
                let _ = nix::poll::poll(&mut [], LISTEN_AGAIN_MS);
            }
            other => return other.with_context(|| format!("keeper at {}", a.socket.display())),
        }
    }
}

/// Serves until SIGTERM.
pub fn fuse_pod(a: &FusePodArgs, common: Vec<OsString>) -> Result<()> {
    sys::close_inherited();
    supervisor::host(&a.runtime, common)
        .with_context(|| format!("serving the mount passed in at {}", a.runtime.display()))
}

/// Mounts as `fusefs mount` would make them.
pub struct Maker {
    /// Addresses of the masters, as fuse pods reach them.
    pub masters: Vec<String>,
    /// Size of a new journal; None = the default of `fusefs mount`.
    pub journal_mib: Option<u64>,
    /// What a mount may show to the masters.
    pub credentials: Box<dyn Credentials>,
}

/// Gives a mount its proof for the masters.
#[async_trait]
pub trait Credentials: Send + Sync + 'static {
    /// A secret.
    async fn of(&self, spec: &MountSpec) -> CsiResult<Vec<u8>>;
    /// Whether a mount that has `held` needs another one.
    fn is_due(&self, held: &[u8]) -> bool;
    /// Whether the masters know a living session of the volume under this attach generation.
    async fn has_session(&self, name: &str, generation: u64) -> CsiResult<bool>;
    /// Reports to the masters that the node of a mount is alive.
    async fn vouch(&self, mount: MountId, generation: u64);
}

/// A mount token for the volume and attach generation; the cluster token for a mount that no controller has attached.
pub struct Tokens {
    /// Gets mount tokens.
    pub mount: MountTokens,
    /// File with the cluster token; None = the cluster has none.
    pub cluster: Option<PathBuf>,
    /// Servers may speak plain text, although there are certificates.
    pub insecure: bool,
}

impl Tokens {
    fn authorities(&self) -> Option<Vec<u8>> {
        let of_token = || crate::networking::spoken().proven_authority().filter(|_| !self.insecure);
        authorities(self.cluster.as_deref(), self.insecure).or_else(of_token)
    }
}

#[async_trait]
impl Credentials for Tokens {
    async fn of(&self, spec: &MountSpec) -> CsiResult<Vec<u8>> {
        let proof = match self.mount.get(&spec.name, spec.generation).await? {
            Some(token) => token,
            None => unattached(self.cluster.as_deref())?,
        };
        Ok(handed::pack(&proof, self.authorities().as_deref()))
    }
    async fn has_session(&self, name: &str, generation: u64) -> CsiResult<bool> {
        self.mount.has_session(name, generation).await
    }
    async fn vouch(&self, mount: MountId, generation: u64) {
        self.mount.vouch(mount, generation).await;
    }
    fn is_due(&self, held: &[u8]) -> bool {
        let (proof, known) = handed::unpack(held);
        self.mount.is_due(proof) || self.authorities().is_some_and(|now| known != Some(&now[..]))
    }
}

/// What a mount shows that no controller has attached: the cluster token. The right of a node is not for its mounts.
fn unattached(file: Option<&Path>) -> CsiResult<Bytes> {
    let own = match file.and_then(proof) {
        Some(_) => None,
        None => Some(credential(file).map_err(|e| Fault::unavailable(format!("{e:#}")))?),
    };
    own.filter(|own| access_words(own).is_none())
        .ok_or_else(|| Fault::precondition("the volume was not attached to this node by the controller"))
}

impl Maker {
    fn arguments(&self, spec: &MountSpec) -> Result<MountArgs, Fault> {
        let mut words: Vec<OsString> = vec!["fusefs".into(), "mount".into(), "--allow-other".into()];
        words.extend(["--master".into(), self.masters.join(",").into()]);
        let chosen = spec.options.arguments.iter().any(|a| a.starts_with("--journal-mib="));
        words.extend(self.journal_mib.filter(|_| !chosen).map(|mib| format!("--journal-mib={mib}").into()));
        words.push(format!("--attach-generation={}", spec.generation).into());
        words.extend(spec.read_only.then(|| "--read-only".into()));
        words.extend(spec.options.command_line().map(OsString::from));
        words.extend(["--".into(), spec.name.clone().into(), spec.staging.clone().into_os_string()]);
        match Cli::try_parse_from(words).map(|cli| cli.command) {
            Ok(CliCommand::Mount(a)) => Ok(*a),
            Ok(_) => Err(Fault::invalid("the options of the volume are no options of a mount")),
            Err(e) => Err(Fault::invalid(format!("the options of the volume: {e}"))),
        }
    }
}

#[async_trait]
impl MountMaker for Maker {
    fn request(&self, spec: &MountSpec) -> CsiResult<MountRequest> {
        let a = self.arguments(spec)?;
        let settings = mount::kernel_settings(&a.volume, &a.mountpoint, &a.options);
        let spec = serde_json::to_vec(&a).map_err(|e| Fault::invalid(e.to_string()))?;
        let slots = a.supervision.recovery == RecoveryArg::Slots;
        Ok(MountRequest { settings, spec, journal_bytes: a.journal_bytes(), slots })
    }

    async fn credential(&self, spec: &MountSpec) -> CsiResult<Vec<u8>> {
        self.credentials.of(spec).await
    }

    fn is_due(&self, held: &[u8]) -> bool {
        self.credentials.is_due(held)
    }

    fn mount_id(&self) -> u128 {
        components().rng.next_u128()
    }

    async fn has_session(&self, name: &str, generation: u64) -> CsiResult<bool> {
        self.credentials.has_session(name, generation).await
    }

    async fn vouch(&self, mount: MountId, generation: u64) {
        self.credentials.vouch(mount, generation).await;
    }
}

/// Serves until SIGTERM or SIGINT.
pub fn mountd(a: &MountdArgs, common: &[OsString]) -> Result<()> {
    use nix::sys::{
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    };
    sys::close_inherited();
    crate::process::raise_descriptors();
    let mut mask = SigSet::empty();
    [Signal::SIGTERM, Signal::SIGINT].into_iter().for_each(|s| mask.add(s));
    mask.thread_block()?;
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let stop = || matches!(signals.read_signal(), Ok(Some(_)));
    mountd::serve(&a.hosts, &std::env::current_exe()?, common, stop).with_context(|| a.hosts.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_right_of_a_node_is_not_handed_to_a_mount() {
        let file = std::env::temp_dir().join(format!("fusefs-unattached-{}", std::process::id()));
        let long = format!("eyJhbGciOiJ.{}.c2ln", "a".repeat(1200));
        let code = |text: &str| {
            std::fs::write(&file, text).unwrap();
            unattached(Some(&file)).err().map(|fault| fault.code)
        };
        assert_eq!(code("the-token-of-a-cluster"), None);
        for refused in ["fusefs-access-1.node.0000000000000000.9.0.rw.61.00", long.as_str()] {
            assert_eq!(code(refused), Some(Fault::precondition("").code), "{refused}");
        }
        std::fs::remove_file(file).unwrap();
    }
}
