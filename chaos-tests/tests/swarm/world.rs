//! The cluster, the volume and the three mounts of one seed.

use super::{
    calls::FILLER,
    choices::{Choices, Setup, Size, Tally},
    idioms::DIRS,
    oracle::{Picture, Seat, ensure_picture, picture},
};
use crate::backup::{coded::KeyDir, imported::bucket::SourceBucket, run, start_far};
use anyhow::{Context, Result};
use fusefs_chaos_tests::{
    distance::{Distance, FAR_GROUP},
    replay::{
        mounted::metric,
        nemesis::pause,
        proxy::{GateMode, TcpGate},
    },
    shell::sh,
    stack::{Stack, cache_space, eventually, program},
    wires::{Network, Wires},
};
use fusefs_local_cluster::{Shape, system::INJECTED_CLOCKS};
use fusefs_types::limits::{RANGE_INOS, READDIR_ENTRIES_MAX};
use std::{
    fs::{self, File},
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

/// Against hangs.
pub const SOON: Duration = Duration::from_secs(120);
/// The directory of a volume that is compared with the local one.
pub const TREE: &str = "top/tree";
const LAST_RELEASE: &str = "fusefs-b7cace5d";
const NODE_CACHE: &str = "node-cache";
/// Space returns, and the time for which a living machine is spared ends, within the run.
const SHORT_GRACES: [(&str, &str); 5] = [
    ("FUSEFS_OBJECT_GRACE_MS", "1000"),
    ("FUSEFS_SWEEP_GRACE_MS", "1000"),
    ("FUSEFS_LEVEL_AFTER_MS", "1000"),
    ("FUSEFS_BACKUP_MS", "0"),
    ("FUSEFS_DELEGATION_TIMEOUT_MS", "60000"),
];
/// With these, a partition is crowded by [`BALLAST`] extended attributes of 60 kB.
const SMALL_PARTITIONS: [(&str, &str); 2] = [("FUSEFS_MEMORY", "480000000"), ("FUSEFS_PARTITION_BYTES", "8000000")];
const BALLAST: usize = 1020;

pub struct SwarmWorld {
    pub stack: Stack,
    pub gate: TcpGate,
    caches: tempfile::TempDir,
    pub keys: KeyDir,
    /// Name of the master key.
    pub key: String,
    pub lake: Option<SourceBucket>,
    pub wires: Wires,
    pub distance: Option<Distance>,
    pub setups: Vec<Setup>,
    pub seats: Vec<Seat>,
    /// Index of the first seat among the clients of the stack.
    pub first_client: usize,
    pub local: PathBuf,
    /// What each snapshot must have.
    pub snapshots: Vec<(String, Picture)>,
    /// Objects that a restore may have orphaned: later packs, and uploads of killed clients (docs/LIMITS.md).
    pub unswept: Vec<String>,
    pub tally: Tally,
}

/// Whether a new file in this directory gets its inode in another partition.
pub fn spills(dir: &Path) -> Result<bool> {
    let ino = File::create(dir.join("probe"))?.metadata()?.ino();
    fs::remove_file(dir.join("probe"))?;
    Ok(ino / RANGE_INOS != fs::metadata(dir)?.ino() / RANGE_INOS)
}

impl SwarmWorld {
    pub fn start(network: Network, choices: &Choices) -> Result<SwarmWorld> {
        let setups = Setup::among(choices);
        let has = |setup| setups.contains(&setup);
        // The hook is quicker, but it rules out delegations, and a release has none.
        let has_hooks = sh(Path::new("/"), &program()?.display().to_string(), &["--version"])?.contains("test hooks");
        let is_crowded = has(Setup::Spilled) && (!has_hooks || has(Setup::Bursts));
        let mut plants = std::env::var("FUSEFS_PLANT").unwrap_or_default();
        // Three mounts that write all the time would otherwise get read leases only in their rare lulls.
        if has(Setup::EagerLeases) {
            plants.push_str(",eager-leases");
        }
        // Narrow ones would otherwise cover none of the young files of a seed, and pause for most of it.
        if has(Setup::NarrowLeases) {
            plants.push_str(",eager-narrow-leases");
        }
        if has(Setup::Relayed) {
            plants.push_str(",relays-uploads");
        }
        let (keys, key) = (KeyDir::new()?, "first".to_owned());
        let mut env = [&SHORT_GRACES[..], &[keys.variable()]].concat();
        if is_crowded {
            env.extend(SMALL_PARTITIONS);
        } else if has(Setup::Spilled) {
            plants.push_str(",files-apart");
        }
        env.push(("FUSEFS_PLANT", &plants));
        env.extend(has(Setup::InlineBudget).then_some(super::inline_budget::SETTING));
        let servers = if has(Setup::Replicated) { 3 } else { 1 };
        let (stack, gate) = start_far(Shape { masters: servers, metanodes: servers }, &env)?;
        let far = || Distance::to(network, &stack.dir.metanode_addrs(), Duration::from_millis(10));
        let distance = has(Setup::FarMetanodes).then(far).transpose()?;
        let (wires, local) = (Wires::new(network, &stack.dir, &stack.store)?, stack.tmp().join("local"));
        let (seats, first_client, snapshots, unswept, tally) = Default::default();
        let mut world = SwarmWorld {
            stack,
            gate,
            caches: cache_space()?,
            keys,
            key,
            lake: None,
            wires,
            distance,
            setups,
            seats,
            first_client,
            local,
            snapshots,
            unswept,
            tally,
        };
        world.open_store();
        world.keys.replace_store(&world.stack, &world.store_options())?;
        world.make_volume(is_crowded)?;
        if world.has(Setup::Imported) {
            world.import(&Size::among(choices))?;
        }
        Ok(world)
    }

    pub fn has(&self, setup: Setup) -> bool {
        self.setups.contains(&setup)
    }

    pub fn run(&self, line: &str) -> Result<String> {
        run(&self.stack, line)
    }

    /// This option if the store is encrypted.
    pub fn key_option(&self, flag: &str, value: &str) -> String {
        if self.has(Setup::Encrypted) { format!(" {flag} {value}") } else { String::new() }
    }

    pub fn store_options(&self) -> String {
        self.key_option("--encrypt", &self.key) + if self.has(Setup::Compressed) { " --compress zstd" } else { "" }
    }

    pub fn open_store(&self) {
        self.gate.set(if self.has(Setup::FarStore) {
            GateMode::Late(Duration::from_millis(25))
        } else {
            GateMode::Open
        });
    }

    /// The directory with all files of the run, on the first mount.
    pub fn top(&self) -> PathBuf {
        self.stack.at(self.first_client).join("top")
    }

    fn make_volume(&mut self, is_crowded: bool) -> Result<()> {
        self.run(&format!("volume create work --partitions {}", if is_crowded { 1 } else { 3 }))?;
        self.mount_all()?;
        let top = self.top();
        for root in [&self.local, &self.seats[0].root] {
            DIRS.iter().try_for_each(|dir| fs::create_dir_all(root.join(dir)))?;
            let fillers = if self.has(Setup::Paged) { READDIR_ENTRIES_MAX * 6 / 5 } else { 0 };
            (0..fillers).try_for_each(|n| symlink("x", root.join(format!("{}/{FILLER}{n}", DIRS[0]))))?;
        }
        // Directories that are made later would not be in the crowded partition.
        (0..super::rounds::RACES_MAX)
            .try_for_each(|race| fs::create_dir_all(top.join(format!("races/{race}/queue"))))?;
        for n in (0..BALLAST).filter(|_| is_crowded) {
            let file = File::create(top.join(format!("ballast{n}")))?;
            rustix::fs::fsetxattr(&file, "user.ballast", &[1; 60_000], rustix::fs::XattrFlags::empty())?;
        }
        if self.has(Setup::Spilled) {
            eventually(SOON, || spills(&top)).context("no file spills")?;
        }
        let top = top.display();
        let commands = [
            (Setup::Trash, "volume set work --trash 1h".to_owned()),
            (Setup::Backups, "volume set work --backup 2s --backup-keep 1h".to_owned()),
            (Setup::Quotas, format!("quota set {top} --bytes 10GiB --inodes 100000")),
        ];
        commands.iter().filter(|(setup, _)| self.has(*setup)).try_for_each(|(_, line)| self.run(line).map(drop))
    }

    /// What is special about a mount. The first one has the defaults.
    pub fn setups_of(&self, number: usize) -> Vec<Setup> {
        let possible: &[Setup] = match number {
            0 => &[],
            1 => &[Setup::FarMetanodes, Setup::CloseJournal, Setup::DiskCache, Setup::LocalLocks],
            _ => &[Setup::ExactNames, Setup::NoDelegations, Setup::LastRelease, Setup::NodeCache],
        };
        possible.iter().copied().filter(|setup| self.has(*setup)).collect()
    }

    pub fn token_file(&self, seat: usize) -> PathBuf {
        self.stack.tmp().join(format!("token{seat}"))
    }

    pub fn mount_all(&mut self) -> Result<()> {
        (self.first_client, self.seats) = (self.stack.clients.len(), Vec::new());
        let [cache, node_cache] = ["cache", NODE_CACHE].map(|dir| self.caches.path().join(dir).display().to_string());
        for number in 0..3 {
            let token = self.token_file(number).display().to_string();
            fs::copy(self.stack.dir.token_file(), &token)?;
            let (setups, mut options) = (self.setups_of(number), vec!["--no-protect", "--token-file", &token]);
            let has = |setup| setups.contains(&setup);
            options.extend(setups.iter().flat_map(|setup| match setup {
                Setup::CloseJournal => vec!["--close", "journal"],
                Setup::DiskCache => vec!["--cache-dir", &cache],
                Setup::NodeCache => vec!["--cache-dir", &node_cache],
                Setup::LocalLocks => vec!["--local-locks"],
                // The last release has exact names only with this option.
                Setup::LastRelease if !has(Setup::ExactNames) => vec!["--exact-names"],
                Setup::ExactNames => vec!["--exact-names"],
                Setup::NoDelegations => vec!["--no-delegations"],
                _ => Vec::new(),
            }));
            self.stack.mount_group = has(Setup::FarMetanodes).then_some(FAR_GROUP);
            self.stack.mount_program = has(Setup::LastRelease).then(|| LAST_RELEASE.into());
            let clocks = self.stack.tmp().display().to_string();
            let env = Vec::from_iter(self.has(Setup::SkewedClocks).then_some((INJECTED_CLOCKS, &*clocks)));
            let client = self.stack.mount_supervised("work", &options, &env)?;
            self.stack.clients[client].serving()?;
            self.seats.push(Seat {
                number,
                root: self.stack.at(client).join(TREE),
                is_last_release: has(Setup::LastRelease),
                closes_early: has(Setup::CloseJournal),
                has_local_locks: has(Setup::LocalLocks),
                was_restarted: false,
            });
        }
        (self.stack.mount_group, self.stack.mount_program) = (None, None);
        Ok(())
    }

    /// Removes and empties the cache files of the third mount while it uses them, as a node plugin does at its limit.
    pub fn evict_node_cache(&mut self) -> Result<()> {
        for entry in fs::read_dir(self.caches.path().join(NODE_CACHE))? {
            let path = entry?.path();
            let Ok(file) = File::options().write(true).open(&path) else { continue }; // the mount has removed it
            if path.extension().is_some() && file.metadata()?.len() > 0 && fs::remove_file(&path).is_ok() {
                file.set_len(0)?;
                self.tally.note(Setup::NodeCache, 1);
            }
        }
        Ok(())
    }

    /// Lets the caches expire, and compares every mount with the local directory.
    pub fn compare(&self) -> Result<Picture> {
        pause(Duration::from_millis(1100));
        let want = picture(&self.local)?;
        self.seats.iter().try_for_each(|seat| ensure_picture(&seat.root, &want))?;
        Ok(want)
    }

    /// Sum of a metric over the metanodes that respond.
    pub fn metric(&self, name: &str) -> u64 {
        self.stack.dir.metanode_addrs().iter().filter_map(|addr| metric(addr, name).ok()).sum()
    }
}
