//! `fusefs master` and `fusefs metanode`.

use super::{
    ending::{EndSignal, outlive_parent},
    odd_settings,
};
use crate::{
    address,
    args::{MasterArgs, MetanodeArgs},
    cluster::open_secrets,
    misuse::Misuse,
    process::raise_descriptors,
    resolve::{Flags, missing, settings},
};
use anyhow::Result;
use fusefs_local_cluster::{SystemClock, SystemRng};
use fusefs_types::{
    hooks::injected,
    limits::{MASTER_PORT, METANODE_PORT},
};
use std::{path::Path, sync::Arc};
use tokio::sync::oneshot;

/// Settings of a master that the environment may set beside those with a flag.
pub(super) const MASTER_ENV: &[&str] = &[
    "lease_ms",
    "session_ttl_ms",
    "mount_token_s",
    "sweep_grace_ms",
    "second_sweep_ms",
    "backup_ms",
    "backup_keep_ms",
    "background_ms",
    "node_silent_ms",
    "heal_grace_ms",
    "moves_max",
    "balance_after_ms",
    "balance_leaders",
    "level_after_ms",
    "join",
    "metrics_token_file",
    "node_account",
    "ca_config_map",
    "insecure_stores",
    "partition_bytes",
];
/// The same for a metanode.
pub(super) const METANODE_ENV: &[&str] = &[
    "capacity",
    "memory",
    "inline_bytes",
    "heartbeat_ms",
    "background_ms",
    "object_grace_ms",
    "delegation_timeout_ms",
    "move_bytes_per_s",
    "metrics_token_file",
];

/// The keys that a master's flags set.
pub(super) fn master_keys(a: &MasterArgs) -> toml::Table {
    let orders = [(a.rejoin, "rejoin"), (a.bootstrap, "bootstrap"), (a.join, "member")];
    let join = orders.into_iter().find_map(|(given, order)| given.then_some(order));
    let flags = Flags::default()
        .set("listen", a.listen.clone())
        .set("advertise", a.advertise.clone())
        .path("data_dir", a.data_dir.as_deref())
        .list("peers", &a.peers)
        .path("cluster_token_file", a.token_file.as_deref())
        .set("insecure", a.insecure.then_some(true))
        .path("credentials_dir", a.credentials_dir.as_deref())
        .set("join", join);
    flags.table()
}

/// The keys that a metanode's flags set.
pub(super) fn metanode_keys(a: &MetanodeArgs) -> toml::Table {
    let flags = Flags::default()
        .set("listen", a.listen.clone())
        .set("advertise", a.advertise.clone())
        .path("data_dir", a.data_dir.as_deref())
        .list("masters", &a.master)
        .path("cluster_token_file", a.token_file.as_deref())
        .set("insecure", a.insecure.then_some(true))
        .set("host", a.host.clone())
        .set("zone", a.zone.clone());
    flags.table()
}

/// Runs a master until it is told to end.
pub async fn master(a: MasterArgs, mut end: EndSignal) -> Result<()> {
    let mut settings: fusefs_master::MasterSettings = settings(a.config.as_deref(), MASTER_ENV, master_keys(&a))?;
    complete("listen", [&mut settings.listen], MASTER_PORT)?;
    complete("advertise", [&mut settings.advertise], MASTER_PORT)?;
    complete("peers", &mut settings.peers, MASTER_PORT)?;
    warn_of_open_secrets(settings.cluster_token_file.as_deref(), settings.credentials_dir.as_deref());
    odd_settings::warn(&settings);
    raise_descriptors();
    let components = fusefs_master::ServerComponents { clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) };
    #[cfg(all(target_os = "linux", feature = "csi"))]
    let (account, ca_map, token_file) =
        (settings.node_account.clone(), settings.ca_config_map.clone(), settings.cluster_token_file.clone());
    let start = async {
        let server = fusefs_master::Server::bind(settings, components).await.map_err(odd_settings::of_master)?;
        #[cfg(all(target_os = "linux", feature = "csi"))]
        super::proofs::check_by(&server.core(), &account).await;
        #[cfg(all(target_os = "linux", feature = "csi"))]
        tokio::spawn(super::ca_map::keep(ca_map, token_file, server.transition()));
        anyhow::Ok(server)
    };
    let server = tokio::select! {
        biased;
        () = end.given() => return Ok(()), // it has replied to no caller yet
        server = start => server?,
    };
    #[cfg(target_os = "linux")]
    let _running = super::signs::started();
    server.run(async move { end.given().await }).await?;
    Ok(())
}

/// Runs a metanode until it is told to end.
pub async fn metanode(a: MetanodeArgs, mut end: EndSignal) -> Result<()> {
    let mut settings: fusefs_metanode::MetanodeSettings =
        settings(a.config.as_deref(), METANODE_ENV, metanode_keys(&a))?;
    complete("listen", [&mut settings.listen], METANODE_PORT)?;
    complete("advertise", [&mut settings.advertise], METANODE_PORT)?;
    complete("masters", &mut settings.masters, MASTER_PORT)?;
    settings.masters.retain(|address| !address.is_empty());
    if settings.masters.is_empty() {
        return Err(missing("masters"));
    }
    settings.injected = bugs().into();
    warn_of_open_secrets(settings.cluster_token_file.as_deref(), None);
    odd_settings::warn(&settings);
    raise_descriptors();
    let components = fusefs_metanode::ServerComponents { clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) };
    let server = fusefs_metanode::Server::bind(settings, components).await.map_err(odd_settings::of_metanode)?;
    #[cfg(target_os = "linux")]
    let _running = super::signs::started();
    server.run(async move { end.given().await }).await?;
    Ok(())
}

/// Checks addresses of a setting, and gives those without a port the usual one. An empty one is not set.
fn complete<'a>(key: &str, addresses: impl IntoIterator<Item = &'a mut String>, port: u16) -> Result<()> {
    for address in addresses.into_iter().filter(|address| !address.is_empty()) {
        *address =
            address::complete(address.trim(), port).map_err(|refused| Misuse::error(format!("{key}: {refused}")))?;
    }
    Ok(())
}

fn warn_of_open_secrets(token: Option<&Path>, stores: Option<&Path>) {
    open_secrets(token, stores).iter().for_each(|text| tracing::warn!("{text}"));
}

/// Bugs that tests inject into this metanode (`FUSEFS_PLANT`), to see that they notice them.
fn bugs() -> fusefs_metanode::Injected {
    let mut bugs = fusefs_metanode::Injected::default();
    bugs.state.no_dedupe = injected("no-dedupe");
    bugs.state.no_fence = injected("no-fence");
    bugs.state.no_clip = injected("no-clip");
    bugs.refuse_ahead = injected("refuse-ahead");
    bugs.files_apart = injected("files-apart");
    bugs.opens_no_spilled = injected("opens-no-spilled");
    let early = injected("packs-early").then_some(1 << 20);
    (bugs.pack_above, bugs.waste_min) = (early, early);
    bugs
}

/// Resolves at SIGTERM, SIGINT or, when asked for, the end of standard input (the parent died).
pub async fn shutdown(with_parent: bool) {
    use tokio::signal::unix::{SignalKind, signal};
    let wait = |kind| async move {
        match signal(kind) {
            Ok(mut s) => drop(s.recv().await),
            Err(error) => {
                tracing::error!(%error, "signals cannot be handled; end this process with SIGKILL");
                futures::future::pending::<()>().await;
            }
        }
    };
    tokio::select! {
        biased;
        () = wait(SignalKind::terminate()) => {}
        () = wait(SignalKind::interrupt()) => {}
        () = parent_gone(), if with_parent => {}
    }
}

pub(super) async fn parent_gone() {
    let (gone, wait) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        outlive_parent();
        let _ = gone.send(());
    });
    let _ = wait.await;
}

#[cfg(test)]
mod tests {
    use super::complete;

    #[test]
    fn addresses_of_settings_are_checked_before_the_start() {
        let (mut peers, mut unset) = (vec!["a".to_owned(), "b:1".to_owned()], String::new());
        complete("peers", &mut peers, 7000).unwrap();
        complete("advertise", [&mut unset], 7000).unwrap();
        assert_eq!((peers.as_slice(), unset.as_str()), (&["a:7000".to_owned(), "b:1".to_owned()][..], ""));
        let refused = complete("listen", [&mut "a:b:c".to_owned()], 7000).unwrap_err().to_string();
        assert!(refused.starts_with("listen: `a:b:c` is no address"), "{refused}");
    }
}
