//! `fusefs volume`.

use crate::{
    args::{ClusterArgs, MountOptions, Output, UndeleteArgs, VolumeCommand},
    cluster::{ClusterClient, components, credential},
    done::Done,
    misuse::Misuse,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use fusefs_admin::volume_in;
use fusefs_fuse_client::{
    root,
    session::{Attach, open_session},
};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Attr, Incarnation, Mode, MountId, RootDir, SessionId, Token,
    backup::{BackedVolume, CloneSource, FROM_LABEL, VolumeBackups, source_of},
    cluster::eviction::{evict_after_s, evict_label},
    cluster::{
        MasterCall, SessionStatus, StoreKind, StoreRecord, VolumeMap, VolumeRecord, VolumeSpec,
        point_call::{PointCall, Undeletion},
    },
    ops::PartitionUsage,
    problems::lasting,
    trash::{TRASH_LABEL, kept_seconds},
};
use serde_json::Value;
use std::{io::IsTerminal, path::Path, sync::Arc};

const NEEDS_YES: &str = "this needs --yes when there is no terminal to confirm on";

/// Executes the command.
pub async fn run(command: VolumeCommand) -> Result<()> {
    match command {
        VolumeCommand::Create {
            name,
            from,
            store,
            capacity,
            inodes,
            partitions,
            replicas,
            owner,
            mode,
            trash,
            evict_after,
            cluster,
            output,
        } => {
            let mut labels = Vec::from_iter((trash > 0).then(|| (TRASH_LABEL.to_owned(), trash.to_string())));
            RootDir { uid: owner.0, gid: owner.1, mode }.add_to(&mut labels);
            labels.extend(from.map(|source| (FROM_LABEL.to_owned(), source)));
            labels.extend(evict_after.map(evict_label));
            create(VolumeSpec { name, store, capacity, inodes, partitions, replicas, labels }, &cluster, output)
                .await?;
        }
        #[cfg(all(target_os = "linux", feature = "csi"))]
        VolumeCommand::List { orphans: true, cluster, output } => {
            return super::orphans::list(&ClusterClient::new(&cluster)?, output.json).await;
        }
        VolumeCommand::List { cluster, output, .. } => list(&ClusterClient::new(&cluster)?, output).await?,
        VolumeCommand::Show { name, cluster, output } => {
            return show_one(&name, &ClusterClient::new(&cluster)?, output.json).await;
        }
        VolumeCommand::Expand { name, capacity, inodes, cluster, output } => {
            expand(name, (capacity, inodes), &ClusterClient::new(&cluster)?, output).await?;
        }
        VolumeCommand::Set {
            name,
            replicas,
            partitions,
            trash,
            evict_after,
            backup,
            backup_keep,
            yes,
            cluster,
            output,
        } => {
            if may_ask(yes, output) {
                confirm_schedule(&name, (backup, backup_keep), &cluster).await?;
                confirm_trash(&name, trash, &cluster).await?;
            }
            set(name, (replicas, partitions, trash), (backup, backup_keep), evict_after, &cluster, output).await?;
        }
        VolumeCommand::Chown { name, owner, mode, cluster, output } => {
            let root = chown(&name, owner, mode, cluster).await?;
            let (owner, mode) = (format!("{}:{}", root.uid, root.gid), format!("{:04o}", root.mode));
            if output.json {
                return json(&Done::Root { volume: name, owner, mode });
            }
            println!("the root of {name} belongs to {owner} now, mode {mode}");
        }
        VolumeCommand::Delete { name, yes, force, purge, wait, cluster, output } => {
            delete(name, (yes, force), (purge || wait, wait), &cluster, output).await?;
        }
        VolumeCommand::Undelete(a) => undelete(a).await?,
        VolumeCommand::Purge { name, yes, cluster, output } => purge(name, yes, &cluster, output).await?,
    }
    Ok(())
}

async fn expand(
    name: String,
    (capacity, inodes): (u64, Option<u64>),
    cluster: &ClusterClient,
    output: Output,
) -> Result<()> {
    let inodes = match inodes {
        Some(inodes) => inodes,
        None => cluster.volume(&name).await?.inodes,
    };
    let volume = volume_in(cluster.call(MasterCall::ExpandVolume(name, capacity, inodes)).await?)?;
    if output.json {
        return json(&show::volume(&volume));
    }
    println!("volume {} holds {} now", volume.name, show::capacity(volume.capacity));
    Ok(())
}

async fn list(cluster: &ClusterClient, output: Output) -> Result<()> {
    let volumes = cluster.volumes().await?;
    if output.json {
        return json(&volumes.iter().map(show::volume).collect::<Vec<_>>());
    }
    print_list(&volumes);
    Ok(())
}

async fn create(spec: VolumeSpec, cluster: &ClusterArgs, output: Output) -> Result<()> {
    let (client, name) = (ClusterClient::new(cluster)?, spec.name.clone());
    let volume = volume_in(match source_of(&spec.labels) {
        None => client.call(MasterCall::CreateVolume(spec)).await?,
        Some(_) => {
            let loads = |v: &VolumeBackups| v.name == name && v.state == BackedVolume::Loading;
            let made = super::points::await_call(&client, MasterCall::CloneVolume(spec), loads).await?;
            super::externals::warn_of(&client, &name).await;
            made
        }
    })?;
    if output.json {
        return json(&show::volume(&volume));
    }
    println!("volume {} is ready: {}", volume.name, volume.redundancy);
    println!("mount it with: fusefs mount {} DIRECTORY {}", volume.name, cluster.flags());
    Ok(())
}

async fn delete(
    name: String,
    (yes, force): (bool, bool),
    (purge, wait): (bool, bool),
    cluster: &ClusterArgs,
    output: Output,
) -> Result<()> {
    ensure!(yes || std::io::stdin().is_terminal(), NEEDS_YES);
    let cluster = ClusterClient::new(cluster)?;
    let kept_ms = if purge { None } else { super::removal::retention_ms(&cluster, &name).await? };
    if !yes {
        let warning = if kept_ms.is_some() { "" } else { " It cannot be undeleted." };
        ask_for(&name, &format!("Delete volume {name} and everything in it?{warning}"))?;
    }
    let removed = super::removal::delete(&cluster, &name, force, (purge, wait)).await?;
    if output.json {
        return json(&Done::VolumeDeleted { volume: name, deleted: true, removed });
    }
    let rest = match kept_ms.map(lasting) {
        _ if removed => "and so are its objects".into(),
        None => "its objects are being removed in the background".into(),
        Some(time) => format!("for {time}, `fusefs volume undelete {name}` brings it back"),
    };
    println!("volume {name} is deleted; {rest}");
    Ok(())
}

async fn undelete(a: UndeleteArgs) -> Result<()> {
    let (volume, point) = match CloneSource::parse(&a.name) {
        Some(CloneSource::Either(name)) => (name, None),
        Some(CloneSource::Point(name, point)) => (name, Some(point)),
        _ => return Err(Misuse::error("give the volume as NAME or NAME@POINT")),
    };
    let name = a.new_name.as_deref().unwrap_or(volume);
    let wish = Undeletion { volume: volume.to_owned(), name: name.to_owned(), family: a.family, point };
    let loads = |v: &VolumeBackups| (v.name == name || name.contains('/')) && v.state == BackedVolume::Loading;
    let (cluster, call) = (ClusterClient::new(&a.cluster)?, MasterCall::Points(PointCall::Undelete(wish)));
    let back = volume_in(super::points::await_call(&cluster, call, loads).await?)?;
    super::externals::warn_of(&cluster, &back.name).await;
    if a.output.json {
        return json(&show::volume(&back));
    }
    println!("volume {} is back: {}", back.name, back.redundancy);
    Ok(())
}

async fn purge(name: String, yes: bool, cluster: &ClusterArgs, output: Output) -> Result<()> {
    if !yes {
        ask_for(&name, &format!("Drop the backups of all deleted volumes named {name}?"))?;
    }
    ClusterClient::new(cluster)?.call(MasterCall::Points(PointCall::Purge(name.clone()))).await?;
    if output.json {
        return json(&Done::VolumePurged { volume: name, purged: true });
    }
    println!("the backups of deleted volumes named {name} are dropped; their objects are being removed");
    Ok(())
}

async fn set(
    volume: String,
    (replicas, partitions, trash_s): (Option<u32>, Option<u32>, Option<u64>),
    (backup_s, backup_keep_s): (Option<u64>, Option<u64>),
    evict_after_s: Option<u64>,
    cluster: &ClusterArgs,
    output: Output,
) -> Result<()> {
    let sets_backup = backup_s.or(backup_keep_s).is_some();
    if replicas.or(partitions).is_none() && trash_s.or(evict_after_s).is_none() && !sets_backup {
        return Err(Misuse::error(
            "nothing to set; give --replicas or --trash, --partitions, --evict-after, --backup or --backup-keep",
        ));
    }
    let cluster = ClusterClient::new(cluster)?;
    if let Some(replicas) = replicas {
        cluster.call(MasterCall::SetReplicas(volume.clone(), replicas)).await?;
        if replicas == 1 {
            eprintln!("warning: with one replica, a lost disk loses all changes of {volume} since its last backup");
        }
    }
    if let Some(partitions) = partitions {
        cluster.call(MasterCall::SetPartitions(volume.clone(), partitions)).await?;
    }
    if let Some(seconds) = trash_s {
        cluster.call(MasterCall::SetTrash(volume.clone(), seconds)).await?;
    }
    if let Some(seconds) = evict_after_s {
        cluster.call(MasterCall::SetEvictAfter(volume.clone(), seconds)).await?;
    }
    if sets_backup {
        cluster.call(MasterCall::SetBackup(volume.clone(), backup_s, backup_keep_s)).await?;
    }
    if output.json {
        return json(&Done::VolumeSet {
            volume,
            replicas,
            partitions,
            trash_s,
            backup_s,
            backup_keep_s,
            evict_after_s,
        });
    }
    if sets_backup {
        let now = cluster.volume(&volume).await?;
        println!("backup of {volume}: {}", show::schedule(now.backup.schedule));
    }
    if let Some(replicas) = replicas {
        println!("each partition of {volume} is to have {replicas} replicas; `fusefs status` shows the progress");
    }
    if let Some(partitions) = partitions {
        println!("{volume} is to have {partitions} partitions; `fusefs volume show {volume}` lists those that it has");
    }
    if let Some(seconds) = evict_after_s {
        println!("eviction from {volume}: {}", eviction(seconds));
    }
    match trash_s {
        Some(0) => println!("{volume} keeps nothing that is removed, and frees what it has kept"),
        Some(s) => println!("{volume} keeps what is removed for {}", lasting(s.saturating_mul(1000))),
        None => {}
    }
    Ok(())
}

fn eviction(seconds: u64) -> String {
    match seconds {
        0 => "off".to_owned(),
        _ => format!("after {} of silence, if another mount waits", lasting(seconds * 1000)),
    }
}

fn print_list(volumes: &[VolumeRecord]) {
    let mut table = Table::new(&["NAME", "STATE", ">CAPACITY", ">USED", ">INODES", ">TRASH", "REDUNDANCY"]);
    for v in volumes {
        let (state, capacity, u) = (show::state(v.state), show::capacity(v.capacity), &v.usage);
        let used = show::bytes(u.space());
        table.row([&v.name, &state, &capacity, &used, &u.live_inodes(), &show::bytes(u.trash_bytes), &v.redundancy]);
    }
    table.print();
}

/// Changes the root in a session of its own: mounts of the volume see that within their attribute validity.
async fn chown(name: &str, owner: (u32, u32), mode: Option<Mode>, cluster: ClusterArgs) -> Result<Attr> {
    let session = session(name, cluster.master, credential(cluster.token_file.as_deref())?).await?;
    let changed = root::change(&session, Some(owner), mode).await;
    let _ = session.close(0).await; // else the cluster ends it in time
    changed.with_context(|| format!("changing the root of {name}"))
}

/// A session without a mount.
pub async fn session(volume: &str, masters: Vec<String>, credential: Bytes) -> Result<Arc<MetaClient>> {
    let settings = super::mount::settings(volume, Path::new("/"), masters, credential, &MountOptions::default());
    let components = components();
    let mount = MountId(components.rng.next_u128());
    let token = Token { attach: 0, incarnation: Incarnation(1) };
    Ok(open_session(&settings, components, Attach { mount, session: SessionId(0), token }).await?)
}

/// Whether a command that scripts run without `--yes` asks for confirmation. The question goes to standard error.
pub(super) fn may_ask(yes: bool, output: Output) -> bool {
    !yes && !output.json && std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks before a new schedule drops backups.
async fn confirm_schedule(
    name: &str,
    (every_s, keep_s): (Option<u64>, Option<u64>),
    cluster: &ClusterArgs,
) -> Result<()> {
    let keep_ms = keep_s.map(|seconds| seconds.saturating_mul(1000));
    if every_s != Some(0) && keep_ms.is_none() {
        return Ok(());
    }
    let cluster = ClusterClient::new(cluster)?;
    let all = super::points::list_for(&cluster, Some(name)).await?;
    let points = all.iter().filter(|v| v.name == name && v.state == BackedVolume::Live).flat_map(|v| &v.points);
    let mut backups = Vec::from_iter(points.filter(|point| point.is_backup));
    let mut which = String::new();
    if let Some(keep_ms) = keep_ms.filter(|_| every_s != Some(0)) {
        let before = cluster.volume(name).await?.backup.schedule.keep_ms;
        let now_ns = components().clock.wall_ns();
        backups.pop(); // the newest never expires
        backups.retain(|point| keep_ms < before && now_ns.saturating_sub(point.at_ns) / 1_000_000 > keep_ms);
        which = format!(" that are older than {}", lasting(keep_ms));
    }
    match backups.iter().filter(|point| point.snapshots.is_empty()).count() {
        0 => Ok(()),
        count => ask_for(name, &format!("Drop the {count} backup(s) of {name}{which}? They cannot be brought back.")),
    }
}

/// Asks before a shorter retention purges files from the trash. Only the partitions know their ages.
async fn confirm_trash(name: &str, keep_s: Option<u64>, cluster: &ClusterArgs) -> Result<()> {
    let Some(keep_s) = keep_s else { return Ok(()) };
    let volume = ClusterClient::new(cluster)?.volume(name).await?;
    let count = volume.usage.trash_inodes;
    if count == 0 || keep_s >= kept_seconds(&volume.labels).unwrap_or(0) {
        return Ok(());
    }
    let which = match keep_s {
        0 => "them".to_owned(),
        _ => format!("those deleted more than {} ago", lasting(keep_s.saturating_mul(1000))),
    };
    ask_for(name, &format!("The trash of {name} has {count} file(s). Purge {which}? They cannot be brought back."))
}

/// Goes on only when the user at the terminal types `word`.
pub fn ask_for(word: &str, query: &str) -> Result<()> {
    ensure!(std::io::stdin().is_terminal(), NEEDS_YES);
    crate::out::tell(format_args!("{query} Type `{word}`: "));
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    ensure!(line.trim() == word, "nothing was done");
    Ok(())
}

/// A volume with everything around it, as JSON.
pub(super) fn whole(
    volume: &VolumeRecord,
    (map, usage): (&VolumeMap, &[Option<PartitionUsage>]),
    sessions: &[SessionStatus],
    store: Option<&StoreRecord>,
) -> Value {
    let mut value = show::volume(volume);
    value["partitions"] = map.partitions.iter().zip(usage).map(|(p, u)| show::partition(p, u.as_ref())).collect();
    value["sessions"] = sessions.iter().map(show::session).collect();
    value["store"] = store.map(show::store).into();
    value
}

/// What the keys of the store open that each mount of a volume gets.
fn keys_of_mounts(store: &StoreRecord, volume: &VolumeRecord) -> Option<&'static str> {
    let keys = match (store.has_volume_keys(), volume.has_own_prefix()) {
        (true, true) => "each mount gets keys that open only the objects of this volume",
        (true, false) => "each mount gets keys that also open what other volumes of earlier versions have there",
        (false, true) if store.signs_urls() => "each mount gets signed URLs that open only the objects of this volume",
        (false, false) if store.signs_urls() => {
            "signed URLs also open what other volumes of earlier versions have there"
        }
        (false, _) => "each mount gets the keys of the whole store, also for what other volumes have there",
    };
    Some(keys).filter(|_| store.kind == StoreKind::S3)
}

async fn show_one(name: &str, cluster: &ClusterClient, as_json: bool) -> Result<()> {
    let volume = cluster.volume(name).await?;
    let map = cluster.map(volume.id).await?;
    let sessions = cluster.sessions(volume.id).await?;
    let store = super::store::list(cluster).await?.into_iter().find(|s| s.id == volume.store);
    let usage = cluster.partition_usage(&map).await;
    if as_json {
        return json(&whole(&volume, (&map, &usage), &sessions, store.as_ref()));
    }
    println!(
        "name:        {}\nstate:       {}\nredundancy:  {}",
        volume.name,
        show::state(volume.state),
        volume.redundancy
    );
    println!(
        "capacity:    {}\nused:        {}\ntrash:       {}",
        show::capacity(volume.capacity),
        show::used(&volume.usage),
        show::trash(&volume)
    );
    println!("backup:      {}; {}", show::schedule(volume.backup.schedule), show::backup(&volume.backup));
    println!("eviction:    {}", eviction(evict_after_s(&volume.labels).unwrap_or(0)));
    let root = volume.root();
    println!("made for:    {}:{}, mode {:04o} (owner of the root directory)", root.uid, root.gid, root.mode);
    let (stored, live) = (volume.usage.stored_bytes, volume.usage.live_bytes);
    println!(
        "objects:     {} with {}: {} live, {} dead",
        volume.usage.objects,
        show::bytes(stored),
        show::bytes(live.min(stored)),
        show::bytes(stored.saturating_sub(live))
    );
    if volume.usage.external_bytes > 0 {
        println!("external:    {} that only a source has", show::bytes(volume.usage.external_bytes));
    }
    println!();
    print_partitions(&map, &usage);
    print_sessions(&sessions);
    if let Some(store) = store {
        println!("\nstore {}: {}", store.name, show::place(&store));
        if let Some(keys) = keys_of_mounts(&store, &volume) {
            println!("{keys}");
        }
        show::print_probe(&store.probe);
    }
    Ok(())
}

fn print_partitions(map: &VolumeMap, usage: &[Option<PartitionUsage>]) {
    let mut table = Table::new(&["PARTITION", "LEADER", ">INODES", ">OPERATIONS", ">ACROSS", ">ORPHANS", "REPLICAS"]);
    for (p, u) in map.partitions.iter().zip(usage) {
        let leader = p.leader.map_or("none".to_owned(), |l| l.to_string());
        let u = u.unwrap_or_default();
        let members: Vec<_> = p.members.iter().map(|m| format!("{}@{}", m.replica, m.addr)).collect();
        table.row([&p.id, &leader, &u.inodes, &u.operations, &u.transactions, &u.orphans, &members.join(" ")]);
    }
    table.print();
}

fn print_sessions(sessions: &[SessionStatus]) {
    println!("\n{} session(s)", sessions.len());
    let mut table = Table::list();
    sessions.iter().for_each(|s| table.row([&s.session, &show::condition(s), &s.client]));
    table.print();
}
