//! Test: scripts can rely on what commands print with `--json`. `tests/golden` has a sample for each command, and
//! docs/reference/CLI.md names it. `UPDATE_DOCS=1 cargo test -p fusefs-cli golden` writes the samples anew: fields may
//! come, and none may go or change its type. `status.txt` and `bench.txt` are what users see of the same values.

mod buckets;

use super::{
    backup,
    bench::table,
    doctor::finding::{self, Finding},
    du, fsck, info,
    journal::{self, JournalState},
    quota, session, stats, status, store, token,
    top::{self, loads::LoadNames, mount::Seen},
    trace, trash, volume, warm,
};
use crate::{args::Cli, contexts::SavedCluster, done::Done, show};
use clap::{Command, CommandFactory};
use fusefs_admin::{
    backup::{CopyReport, PointVerdict},
    files::trash::{Row, TrashOutcome},
    fsck::{Bodies, Correction, FsckFindings, HurtFile},
    points::{SnapshotRow, backups_json},
};
use fusefs_admin::{loads::ClusterLoads, scrape::parse};
use fusefs_bench::Cell;
use fusefs_data_path::journal::{FileSummary, JournalHeader, PendingWriteBehind, ReplayStats, Summary};
use fusefs_mount_host::{
    counts::{MountCounts, MountOperation, TimeCounts},
    live::{TracedCall, Warmed},
};
use fusefs_types::{
    ClusterId, FileKind, Hlc, Incarnation, Ino, KeyRange, MountId, Name, NodeId, PartitionId, ReplicaId, SessionId,
    StoreId, Token, VolumeId,
    auth::{AccessClaim, AccessRole},
    backup::{BackupSchedule, BackupState, PointStatus, VolumeBackups},
    cluster::*,
    ops::PartitionUsage,
    quota::{Amount, FileOwner, OwnerQuota, TreeQuota},
    trash::{RemovedId, RemovedName},
    tree::TreeSum,
};
use serde_json::{Value, json, to_value};
use std::{collections::BTreeMap, fs, path::Path, time::Duration};

const USAGE: PartitionUsage = PartitionUsage {
    inodes: 12,
    bytes: 8192,
    inline_bytes: 100,
    transactions: 1,
    operations: 70,
    orphans: 0,
    objects: 2,
    stored_bytes: 9000,
    live_bytes: 8192,
    trash_inodes: 2,
    trash_bytes: 4096,
    external_bytes: 0,
};

fn sample_store() -> StoreRecord {
    StoreRecord {
        id: StoreId(1),
        name: "main".into(),
        kind: StoreKind::S3,
        endpoint: "https://s3.example.com".into(),
        region: "us-east-1".into(),
        bucket: "bucket".into(),
        prefix: "fusefs".into(),
        path_style: true,
        credential: "main".into(),
        probe: vec![ProbeCheck { name: "write".into(), ok: true, required: true, detail: String::new(), fault: None }],
    }
}

fn sample_volume() -> VolumeRecord {
    VolumeRecord {
        id: VolumeId(3),
        name: "home".into(),
        state: VolumeState::Ready,
        store: StoreId(1),
        capacity: 1 << 30,
        inodes: 0,
        replicas: 3,
        missing: 0,
        hash_key: [0; 16],
        redundancy: "3 replicas: survives 1 node".into(),
        labels: vec![("team".into(), "a".into())],
        usage: USAGE,
        backup: BackupState {
            schedule: BackupSchedule { every_ms: 60_000, keep_ms: 86_400_000 },
            age_ms: Some(42_000),
            unsaved_ms: 3000,
            held_bytes: 5 << 20,
        },
    }
}

fn sample_session() -> SessionStatus {
    SessionStatus {
        session: SessionId(7),
        volume: VolumeId(3),
        token: Token::default(),
        client: "host pid 70 at /mnt/home".into(),
        leased: true,
        silent_ms: 900,
        attached: vec![PartitionId(4)],
        ending: false,
        access: Some(fusefs_types::cluster::SessionAccess {
            token: 0xfe,
            name: "render-farm".into(),
            suspended: false,
        }),
    }
}

fn sample_map() -> VolumeMap {
    let member = Member { replica: ReplicaId(5), node: NodeId(6), addr: "10.0.0.1:7001".into() };
    let ranges = vec![KeyRange::inos(1, 1 << 40)];
    let partition = PartitionInfo {
        id: PartitionId(4),
        volume: VolumeId(3),
        ranges,
        members: vec![member],
        leader: Some(ReplicaId(5)),
    };
    VolumeMap { volume: VolumeId(3), generation: 1, partitions: vec![partition] }
}

fn sample_move() -> MoveStatus {
    MoveStatus {
        partition: PartitionId(4),
        volume: "home".into(),
        from: "10.0.0.1:7001".into(),
        to: "10.0.0.2:7001".into(),
        why: "drain".into(),
        step: "being copied".into(),
        received: 1 << 20,
        expected: 4 << 20,
        left_s: 3,
    }
}

fn sample_partition() -> PartitionStatus {
    let member = ReplicaStatus {
        replica: ReplicaId(5),
        node: NodeId(6),
        addr: "10.0.0.1:7001".into(),
        leads: true,
        applied: 900,
        bytes: 4 << 20,
        state_bytes: 5 << 20,
        trouble: String::new(),
        log: LogEnd { term: 3, index: 901 },
    };
    PartitionStatus {
        id: PartitionId(4),
        volume: "home".into(),
        members: vec![member],
        moving: Some(sample_move()),
        executed: 899,
        delegations: fusefs_types::cluster::DelegationCounts { living: 2, awaited: 1, recalls: 7, revoked: 0 },
    }
}

pub(super) fn sample_cluster() -> ClusterInfo {
    let record = NodeRecord {
        id: NodeId(6),
        addr: "10.0.0.1:7001".into(),
        host: "10.0.0.1".into(),
        capacity: 0,
        memory: 0,
        feature_level: 1,
    };
    let node = NodeStatus {
        record,
        alive: true,
        silent_ms: 300,
        replicas: 1,
        leaders: 1,
        memory_used: 5000,
        disk_used: 6000,
        disk: None,
        duty: Some(Duty::Drained),
        zone: "a".into(),
        bytes: 4000,
        state_bytes: 4500,
    };
    let fault =
        Fault { key: "waits".into(), subject: "partition 4".into(), text: "it waits".into(), for_ms: 8000, job: None };
    ClusterInfo {
        cluster: ClusterId(9),
        masters: vec![("10.0.0.1:7000".into(), true, true)],
        nodes: vec![node],
        volumes: vec![sample_volume()],
        problems: vec!["client host: partition 4: it waits (for 8 s)".to_owned().into()],
        faults: vec![NodeFault { who: "client host".into(), fault }],
        removals: vec![VolumeRemoval { volume: VolumeId(2), name: "old".into(), objects: 50, removed: 20 }],
        moves: vec![sample_move()],
    }
}

fn sample_master() -> MasterMember {
    MasterMember {
        replica: ReplicaId(1),
        node: NodeId(7),
        addr: "10.0.0.1:7000".into(),
        votes: true,
        leads: true,
        up: true,
        behind: 0,
    }
}

fn sample_journal() -> Value {
    let header = JournalHeader {
        generation: 1,
        boot: 0,
        mount: MountId(8),
        session: SessionId(7),
        attach: 0,
        incarnation: Incarnation(1),
        files: 2,
        file_bytes: 1 << 27,
        tail: 0,
        void: 0,
        volume: 1,
    };
    let file = FileSummary { ino: Ino(20), writes: 2, bytes: 300, end: 400, mtime: None, intents: 1 };
    // Of a newer version: what older ones say is in the tests of `replied`.
    let reply = PendingWriteBehind { number: 9, ino: Ino(21), payload: vec![0xff].into() };
    let summary = Summary { header, stats: ReplayStats::default(), files: vec![file], write_behind: vec![reply] };
    let places = [
        ("/var/lib/fusefs/mounts/a", JournalState::InUse(70)),
        ("/var/lib/fusefs/mounts/b", JournalState::Read(summary)),
        ("/var/lib/fusefs/mounts/c", JournalState::Damaged("torn".into())),
    ];
    places.iter().map(|(dir, found)| journal::value(Path::new(dir), found)).collect()
}

fn sample_findings() -> Value {
    let master = "10.0.0.1:7000";
    finding::value(&[
        Finding::ok("fuse-device", "", "/dev/fuse can be opened"),
        Finding::warn("clock", "", "3.0 s behind the masters", "switch time synchronisation on"),
        Finding::fail("master", master, "Connection refused", "start it, or correct its address"),
    ])
}

fn done(done: Done) -> Value {
    to_value(done).unwrap()
}

/// What commands print that change a mount, a journal or a context.
fn here() -> Vec<(&'static str, Value)> {
    let [dir, at] = ["/var/lib/fusefs/mounts/a", "/mnt/home"].map(std::path::PathBuf::from);
    let (volume, context) = ("home".to_owned(), "prod".to_owned());
    let saved = SavedCluster::new(vec!["10.0.0.1:7000".into()], Some("/etc/fusefs/token".into()));
    let chosen = Done::Context { context: context.clone(), current: true };
    let dev = Done::Dev {
        volume: "dev".into(),
        mountpoint: at.clone(),
        redundancy: "1 replica".into(),
        data_dir: "/home/jane/.local/share/fusefs/dev".into(),
        masters: vec!["127.0.0.1:40001".into()],
        token_file: "/home/jane/.local/share/fusefs/dev/token".into(),
        context: true,
    };
    let mounted = Done::Mounted {
        volume: volume.clone(),
        mountpoint: at.clone(),
        pid: Some(70),
        log: Some(dir.join("mount.log")),
    };
    let upgraded =
        Done::Upgraded { mountpoint: at.clone(), before: Some(71), client: Some(72), binary: "/usr/bin/fusefs".into() };
    vec![
        ("context add", done(chosen.clone())),
        ("context use", done(chosen)),
        ("context list", json!([show::context(&context, &saved, true)])),
        ("context remove", done(Done::ContextRemoved { context, removed: true })),
        ("dev", done(dev)),
        ("doctor", sample_findings()),
        ("mount", done(mounted)),
        ("umount", done(Done::Unmounted { mountpoint: at, unmounted: true, flushed: true, copies: vec![80] })),
        ("upgrade", done(upgraded)),
        ("journal list", sample_journal()),
        ("journal export", done(Done::Exported { dir: dir.clone(), target: "/tmp/rescued".into(), files: 2 })),
        ("journal replay", done(Done::Replayed { dir: dir.clone(), volume, bytes: 300 })),
        ("journal discard", done(Done::Discarded { dir, discarded: true })),
    ]
}

/// What commands print that move replicas.
fn of_moves() -> Vec<(&'static str, Value)> {
    let (node, partition) = (|| NodeId(6).to_string(), 4);
    vec![
        ("master list", json!([show::master(&sample_master())])),
        ("master add", json!([show::master(&sample_master())])),
        ("master remove", json!([show::master(&sample_master())])),
        ("master replace", json!([show::master(&sample_master())])),
        ("node list", sample_cluster().nodes.iter().map(show::node).collect()),
        ("node drain", done(Done::Drained { node: node(), drained: true, empty: false })),
        ("node undrain", done(Done::Drained { node: node(), drained: false, empty: false })),
        ("node remove", done(Done::NodeRemoved { node: node(), removed: false })),
        ("node replace", done(Done::NodeReplaced { node: node(), old: vec![NodeId(5).to_string()], removed: false })),
        ("partition list", json!([show::partition_status(&sample_partition())])),
        ("partition show", show::partition_status(&sample_partition())),
        ("partition move", done(Done::Moved { partition, moved: false })),
        ("partition transfer-leader", done(Done::LeaderTransferred { partition, transferred: true })),
        ("partition restart", done(Done::ReplicaRestarted { partition, restarted: true })),
        ("partition recover", done(Done::Recovered { partition, recovered: false })),
        (
            "volume set",
            done(Done::VolumeSet {
                volume: "home".into(),
                partitions: None,
                replicas: Some(5),
                trash_s: Some(86_400),
                backup_s: Some(60),
                backup_keep_s: Some(86_400),
                evict_after_s: Some(60),
            }),
        ),
    ]
}

/// What commands print about access tokens.
fn of_tokens() -> Vec<(&'static str, Value)> {
    let (id, role, expires_s) = ("00000000000000fe".to_owned(), "volume", 1_800_000_000);
    let (volume, node) = (VolumeId(3), String::new());
    let claim = AccessClaim { id: 0xfe, role: AccessRole::Volume, volume, read_only: false, node, expires_s };
    let (note, trouble) = ("jane".into(), String::new());
    let status = AccessStatus { claim, note, volume: "home".into(), made_s: 1_790_000_000, trouble };
    let made = |secret: &str, role| Done::TokenCreated { token: id.clone(), secret: secret.into(), role, expires_s };
    vec![
        ("token create", done(made("fusefs-access-1.volume...", role))),
        ("token list", json!([token::in_list(&status)])),
        ("token revoke", done(Done::TokenRevoked { token: id.clone(), revoked: true })),
        ("node token", done(made("fusefs-access-1.node...", "node"))),
    ]
}

fn sample_counts() -> MountCounts {
    let mut counts = MountCounts {
        store_writes: TimeCounts { buckets: [0, 0, 0, 4, 0, 0, 0], total_ns: 80_000_000 },
        read_bytes: 40_960,
        written_bytes: 8192,
        journal_bytes: 9000,
        metadata_hits: 90,
        metadata_misses: 10,
        waiting: 1,
        dirty_bytes: 4096,
        open_files: 3,
        ..MountCounts::default()
    };
    let read = MountOperation::Read as usize;
    counts.operations[read] = TimeCounts { buckets: [0, 10, 0, 0, 0, 0, 0], total_ns: 5_000_000 };
    (counts.failed[read], counts.errors[0]) = (1, 1);
    counts
}

/// What commands print that look on.
fn of_looks() -> Vec<(&'static str, Value)> {
    let (point, volume) = (Path::new("/mnt/home"), "home");
    let fault =
        Fault { key: "waits".into(), subject: "partition 4".into(), text: "it waits".into(), for_ms: 8000, job: None };
    let seen = Seen { counts: sample_counts(), over: Duration::from_secs(2), faults: vec![fault] };
    let call = TracedCall {
        at_us: 1_500_000,
        took_ns: 2_345_678,
        pid: 70,
        uid: 1000,
        errno: 2,
        offset: 4096,
        size: 1024,
        call: "read".into(),
        process: "cat".into(),
        path: b"dir/file".to_vec(),
        target: Vec::new(),
    };
    let described = info::tests::sample(sample_volume(), sample_map(), sample_session());
    let tree = TreeSum { files: 1000, dirs: 20, bytes: 5_000_000, stored: 4_900_000 };
    vec![
        ("top", top::mount::value(point, volume, &seen)),
        ("trace", trace::value(&call)),
        ("stats", stats::value(point, volume, &sample_counts())),
        ("info", info::value(&described).unwrap()),
        ("du", du::value(&point.join("dir"), &tree)),
        ("warm", warm::value(1000, 5_000_000, &Warmed { fetched: 3_000_000, inline: 900, ..Warmed::default() })),
    ]
}

/// What commands print about directories with a quota.
fn of_quotas() -> Vec<(&'static str, Value)> {
    let (limit, used) = (Amount { bytes: 10 << 30, inodes: 0 }, Amount { bytes: 5_000_000, inodes: 1020 });
    let tree = quota::value("/dir", &TreeQuota { project: 1, root_dir: Ino(20), limit, used, unsorted: 0 });
    let owner = OwnerQuota { owner: FileOwner::User(1000), limit: Some(limit), used, counting: false };
    vec![
        ("quota set", tree.clone()),
        ("quota get", tree.clone()),
        ("quota list", json!([tree, quota::owner_value(&owner)])),
        ("quota remove", done(Done::QuotaRemoved { path: "/mnt/home/dir".into(), removed: true })),
    ]
}

/// What commands print about removed names.
fn of_trash() -> Vec<(&'static str, Value)> {
    let id = RemovedId { ino: Ino(20), removed: Hlc(1_790_000_000_000_000_020) };
    let (via, name, kind) = (Path::new("/mnt/home"), Name::new("file").unwrap(), FileKind::Regular);
    let name = RemovedName { id, parent: Ino(1), name, kind, uid: 1000, size: 4096, left_ms: 3_600_000 };
    let path = via.join("file");
    let outcome = |to: Option<&str>, error: Option<&str>| {
        let (to, error) = (to.map(|to| via.join(to)), error.map(str::to_owned));
        trash::outcome(&TrashOutcome { path: path.clone(), to, error }, false)
    };
    vec![
        ("trash list", json!([trash::in_list(&Row { name: &name, path: path.clone(), via })])),
        ("trash restore", json!([outcome(Some("file"), None), outcome(None, Some("File exists (os error 17)"))])),
        ("trash empty", json!([outcome(None, None)])),
    ]
}

/// `fusefs top` without a mount point.
fn top_of_a_cluster() -> Value {
    let session = SessionLoad { session: SessionId(7), reads: 10, writes: 4, bytes: 4096, busy_ns: 10_000_000 };
    let samples = parse(
        "fusefs_log_sync_seconds_bucket{le=\"0.001\"} 0\nfusefs_log_sync_seconds_bucket{le=\"0.01\"} 20\n\
         fusefs_log_sync_seconds_sum 0.04\nfusefs_log_sync_seconds_count 20\n\
         fusefs_replica_leader{volume=\"3\",partition=\"4\"} 1\n\
         fusefs_reads_total{volume=\"3\",partition=\"4\"} 10\n\
         fusefs_writes_total{volume=\"3\",partition=\"4\"} 4\n\
         fusefs_written_bytes_total{volume=\"3\",partition=\"4\"} 4096\n",
    );
    let (mut loads, mut names) = (ClusterLoads::default(), LoadNames::default());
    loads.add_node("10.0.0.1:7001", Some(&samples), &[session]);
    names.volumes.insert("3".into(), "home".into());
    names.sessions.insert(SessionId(7), ("host pid 70 at /mnt/home".into(), "home".into()));
    top::loads::value(&loads, &names, Duration::from_secs(2))
}

#[test]
fn the_top_of_a_cluster_has_a_sample_too() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    compare(&root.join("tests/golden/top-cluster.json"), &top_of_a_cluster());
    let doc = fs::read_to_string(root.join("../docs/reference/CLI.md")).unwrap();
    assert!(doc.contains("(../../cli/tests/golden/top-cluster.json)"));
}

/// A row that ran beside a local directory and two other file systems, one of which cannot do it.
fn sample_cells() -> Vec<Cell> {
    let ours = Cell {
        row: "create".into(),
        threads: 8,
        target: "fusefs".into(),
        unit: "ops/s",
        rate: 2000.2,
        p50_us: 3900.2,
        p99_us: 8000.2,
        max_us: 20_000.2,
        cpu_us: Some(400.2),
        ratio: None,
        error: None,
    };
    let local = Cell {
        target: "local".into(),
        rate: 80_020.0,
        p50_us: 90.2,
        p99_us: 300.2,
        max_us: 900.2,
        cpu_us: None,
        ratio: Some(0.025),
        ..ours.clone()
    };
    let faster = Cell { target: "moosefs".into(), rate: 4001.0, ratio: Some(0.5), ..ours.clone() };
    let none = Cell {
        target: "bare".into(),
        rate: 0.0,
        p50_us: 0.0,
        p99_us: 0.0,
        max_us: 0.0,
        cpu_us: None,
        error: Some("/mnt/bare/f0: Function not implemented (os error 38)".into()),
        ..ours.clone()
    };
    vec![ours, local, faster, none]
}

/// What other commands print that ask a cluster.
fn of_clusters() -> Vec<(&'static str, Value)> {
    let (name, stores) = (|| "home".to_owned(), sample_store());
    let bodies = Bodies { missing: vec!["k1".into()], damaged: vec!["k2: why".into()], unchecked: vec![] };
    let correction = Correction {
        problem: "name \"a\" in directory 5: inode 70 does not exist".into(),
        repair: Some("remove the name".into()),
        repaired: false,
        error: None,
    };
    let (corrections, unreferenced) = (vec![correction], vec!["k3".into()]);
    let files = vec![HurtFile { path: Some("/dir/file".into()), ino: Ino(70), objects: vec!["k1".into()] }];
    let found = FsckFindings { problems: vec![], corrections, objects: 2, bodies, files, unreferenced };
    let whole = volume::whole(&sample_volume(), (&sample_map(), &[Some(USAGE)]), &[sample_session()], Some(&stores));
    let [owner, mode] = ["1000:1000", "0755"].map(str::to_owned);
    let session = sample_session();
    let ended =
        Done::SessionEnded { session: session.session.to_string(), client: session.client.clone(), ended: true };
    vec![
        ("bench", json!(sample_cells())),
        ("fsck", fsck::value(&found)),
        ("session list", json!([session::in_list(&(name(), session))])),
        ("session end", done(ended)),
        ("status", status::value(&sample_cluster())),
        ("store add", show::store(&stores)),
        ("store show", show::store(&stores)),
        ("store probe", show::store(&stores)),
        ("store keys", show::store(&stores)),
        ("store rekey", show::store(&stores)),
        ("store set-address", show::store(&stores)),
        ("store list", json!([store::in_list(&stores, StoreId(1))])),
        ("store remove", done(Done::StoreRemoved { store: "main".into(), removed: true })),
        ("store set-default", done(Done::DefaultStore { store: "main".into(), default: true })),
        ("volume create", show::volume(&sample_volume())),
        ("volume expand", show::volume(&sample_volume())),
        ("volume undelete", show::volume(&sample_volume())),
        ("volume list", json!([show::volume(&sample_volume())])),
        ("volume show", whole),
        ("volume chown", done(Done::Root { volume: name(), owner, mode })),
        ("volume delete", done(Done::VolumeDeleted { volume: name(), deleted: true, removed: false })),
    ]
}

fn compare_text(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, text).unwrap();
    }
    assert_eq!(text, fs::read_to_string(&path).unwrap());
}

#[test]
fn the_status_for_people_begins_with_the_answer() {
    compare_text("status.txt", &status::text(&sample_cluster()));
}

#[test]
fn the_table_of_a_benchmark_says_what_could_not_run() {
    compare_text("bench.txt", &table::text(&sample_cells()));
}

/// Commands with `--json`.
fn commands(at: &Command, path: &str, out: &mut Vec<String>) {
    if at.get_arguments().any(|a| a.get_id() == "json") {
        out.push(path.to_owned());
    }
    for next in at.get_subcommands() {
        commands(next, format!("{path} {}", next.get_name()).trim_start(), out);
    }
}

fn compare(path: &Path, value: &Value) {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(path, serde_json::to_string_pretty(value).unwrap() + "\n").unwrap();
    }
    let golden = fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    assert_eq!(*value, serde_json::from_str::<Value>(&golden).unwrap(), "{}", path.display());
}

#[test]
fn golden_samples_show_what_each_command_prints_for_scripts() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let of_places = of_looks()
        .into_iter()
        .chain(of_quotas())
        .chain(of_trash())
        .chain(buckets::of_backups())
        .chain(buckets::of_imports());
    let samples: BTreeMap<&str, Value> =
        here().into_iter().chain(of_moves()).chain(of_tokens()).chain(of_places).chain(of_clusters()).collect();
    let mut all = Vec::new();
    commands(&Cli::command(), "", &mut all);
    all.sort();
    assert_eq!(all, samples.keys().copied().collect::<Vec<_>>(), "each command with --json has a sample here");
    let doc = fs::read_to_string(root.join("../docs/reference/CLI.md")).unwrap();
    for (command, value) in samples {
        let name = format!("{}.json", command.replace(' ', "-"));
        let path = root.join("tests/golden").join(&name);
        compare(&path, &value);
        let link = format!("[`{command}`](../../cli/tests/golden/{name})");
        assert!(doc.contains(&link), "docs/reference/CLI.md names no {command}");
    }
}
