//! The process that tells the masters that the machine of a mount is alive (`docs/design/eviction.md`). A supervisor or
//! keeper starts it, and it ends with that process.

use super::handed;
use crate::{
    args::{KeeperArgs, MountArgs, PartArgs},
    cluster::{components, token_source},
    networking::speak,
    process::run_client,
};
use anyhow::{Context, Result};
use bytes::Bytes;
use fusefs_fuse_client::client::with_learnt_masters;
use fusefs_meta_client::{MasterClient, MetaSettings};
use fusefs_mount_host::{
    dirs::supervisor_socket,
    items::{ClientRecord, Phase, names},
    keeper::Channel,
    sys,
};
use fusefs_types::{
    MountId,
    cluster::{MasterCall, eviction::VOUCH_EVERY_MS},
};
use fusefs_wire::Networking;
use futures::future::join_all;
use nix::poll::PollFlags;
use std::{os::fd::AsFd, path::Path, time::Duration};

/// `fusefs vouch`.
pub fn for_supervisor(a: &PartArgs) -> Result<()> {
    vouch(&supervisor_socket(&a.runtime))
}

/// `fusefs keeper-vouch`.
pub fn for_keeper(a: &KeeperArgs) -> Result<()> {
    vouch(&a.socket)
}

/// Vouches for all mounts of the process at this socket.
fn vouch(socket: &Path) -> Result<()> {
    sys::close_inherited();
    sys::name_process(c"fusefs-vouch");
    let holder = Channel::connect(socket).with_context(|| format!("connecting to {}", socket.display()))?;
    let items = holder.list_all()?;
    // A node keeper has a prefix for each mount.
    let mounts = items.iter().filter_map(|name| name.strip_suffix(names::SPEC)).filter_map(|prefix| {
        let mount = read_mount(&holder, prefix);
        mount.inspect_err(|error| tracing::warn!("cannot vouch for a mount, so it may be evicted: {error:#}")).ok()?
    });
    let mounts: Vec<_> = mounts.collect();
    run_client(async {
        let (parts, every) = (components(), Duration::from_millis(VOUCH_EVERY_MS));
        let connect = |settings| MasterClient::new(settings, parts.transport.clone(), parts.rng.clone());
        let mounts: Vec<_> = mounts.into_iter().map(|(settings, call)| (connect(settings), call)).collect();
        // A holder that does not reply is frozen, and vouches for nothing.
        while holder.get(names::MOUNT).is_ok() {
            let replies = join_all(mounts.iter().map(|(masters, call)| masters.call_within(call.clone(), every))).await;
            // The next call makes up for one that fails.
            if let Some(refusal) = replies.into_iter().find_map(Result::err) {
                tracing::warn!("cannot vouch for a mount, so it may be evicted: {}", refusal.message);
            }
            // A holder sends nothing unasked, so this is its end.
            if sys::readiness(holder.as_fd(), PollFlags::POLLIN, VOUCH_EVERY_MS as u16).is_some() {
                return;
            }
        }
    })
}

/// How the mount whose items have this prefix reaches the masters, and the call for it. None: it has given up.
fn read_mount(holder: &Channel, prefix: &str) -> Result<Option<(MetaSettings, MasterCall)>> {
    let item = |name: &str| anyhow::Ok(holder.get(&format!("{prefix}{name}"))?.map(|item| item.bytes));
    let client = item(names::CLIENT)?.and_then(|bytes| ClientRecord::decode(&bytes));
    if client.is_some_and(|client| client.phase == Phase::Poisoned) {
        return Ok(None);
    }
    let mount: MountArgs = serde_json::from_slice(&item(names::SPEC)?.unwrap_or_default()).context("its options")?;
    let id = MountId(u128::from_le_bytes(item(names::MOUNT)?.context("it has no ID")?.as_slice().try_into()?));
    let (credential, networking) = match item(names::CREDENTIAL)? {
        Some(given) => handed::sources(Bytes::from(given).into()),
        None => (
            token_source(mount.credential_file())?,
            Networking::beside(mount.credential_file(), mount.cluster.insecure),
        ),
    };
    speak(networking); // all mounts of a node trust the same authorities
    let masters = with_learnt_masters(&mount.cluster.master, &item(names::MASTERS)?.unwrap_or_default());
    Ok(Some((MetaSettings::showing(masters, credential), MasterCall::Vouch(id, mount.options.attach_generation))))
}
