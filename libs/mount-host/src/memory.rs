//! How much memory a mount may use, and on what (`docs/mounting/cache.md#memory`).
//!
//! The kernel kills a process beyond its cgroup's limit, and in a fuse pod the supervisor with it: every cache and
//! buffer has a budget, and all of them together fit below the limit.

use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;
/// Program, runtime, supervisor, connections, tables of open files and of the journal.
const PROCESS: u64 = 64 * MIB;
/// A thread that reads requests: its buffer and the copy that it works on.
const READER: u64 = 2 * MIB;
/// Of a limit this part stays free: gaps in the heap, page tables, sockets, pages of the journal that the disk has not
/// taken yet.
const RESERVE: u64 = 8;
/// Rough bytes of a cached inode with its share of the tables (`fuse-client/src/vfs/cache/icache.rs`).
const INODE_COST: u64 = 384;
/// The same of a cached name (`fuse-client/src/vfs/cache/dcache.rs`).
const DENTRY_COST: u64 = 220;
/// An inode with its name in the cache of metadata.
const INODE: u64 = INODE_COST + DENTRY_COST;

/// Sizes that the mount's options give; None = as much as usual, less where memory is short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wishes {
    /// Bytes of file data read from the store.
    pub cache: Option<u64>,
    /// Bytes of written data that is not in the store.
    pub writes: Option<u64>,
    /// Cached inodes.
    pub inodes: Option<u64>,
    /// Bytes of the disk cache; None = there is none.
    pub disk: Option<u64>,
    /// Threads that read requests.
    pub threads: u64,
}

/// Memory of each part of a mount, in bytes unless said otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// File data read from the store, and writes that wait.
    pub cache: u64,
    /// Written data that is not in the store.
    pub writes: u64,
    /// Bodies on their way from and to the store.
    pub bodies: u64,
    /// Reads that wait for the store.
    pub reads: u64,
    /// Extent maps.
    pub maps: u64,
    /// Number of cached inodes, and of names.
    pub inodes: u64,
    /// Index of the disk cache, and what waits to be written there.
    pub disk: u64,
    /// Delegated directories, and changes in them that partitions have yet to receive.
    pub delegations: u64,
    /// Replies that are cached under read leases.
    pub leased: u64,
}

/// The wishes do not fit below the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the options of this mount need {} MiB of memory, and its limit is {} MiB: give less to cache_mib, \
     write_buffer_mib or cache_inodes, or raise the limit",
    .needed.div_ceil(MIB), .limit / MIB
)]
pub struct TooMuch {
    /// Smallest limit with which it would work, in bytes.
    pub needed: u64,
    /// The limit in bytes.
    pub limit: u64,
}

/// (usual, least) bytes of a part whose size no option gives.
type MemoryPart = (u64, u64);
const CACHE: MemoryPart = (256 * MIB, 8 * MIB);
const WRITES: MemoryPart = (128 * MIB, 8 * MIB);
const BODIES: MemoryPart = (128 * MIB, 20 * MIB);
const READS: MemoryPart = (64 * MIB, 4 * MIB);
const MAPS: MemoryPart = (32 * MIB, 2 * MIB);
/// Of inodes, in bytes.
const INODES: MemoryPart = (200_000 * INODE, 10_000 * INODE);
const DELEGATIONS: MemoryPart = (96 * MIB, 3 * MIB);
const LEASED: MemoryPart = (32 * MIB, 0);
/// Of a disk cache. Usually its index comes on top.
const DISK: MemoryPart = (16 * MIB, 8 * MIB);
/// Most memory for that index, and how many bytes on the disk usually have one byte of it.
const DISK_INDEX_MAX: u64 = 128 * MIB;
const DISK_INDEXED: u64 = 256;

impl Budgets {
    /// Divides the memory below `limit` (None = there is none). A size that the wishes name is given in full or
    /// refused; the other parts share the rest, each between its least and its usual size.
    pub fn new(limit: Option<u64>, wishes: &Wishes) -> Result<Budgets, TooMuch> {
        let inodes = wishes.inodes.map(|n| n.saturating_mul(INODE));
        let disk = wishes.disk.map_or((0, 0), |n| (DISK.0 + (n / DISK_INDEXED).min(DISK_INDEX_MAX), DISK.1));
        let asked = [wishes.cache, wishes.writes, None, None, None, inodes, None, None, None];
        let usual = [CACHE, WRITES, BODIES, READS, MAPS, INODES, disk, DELEGATIONS, LEASED];
        let parts: Vec<MemoryPart> = asked.iter().zip(usual).map(|(a, u)| a.map_or(u, |a| (a, a))).collect();
        let fixed = PROCESS + wishes.threads.saturating_mul(READER);
        let sum = |f: fn(&MemoryPart) -> u64| parts.iter().map(f).fold(fixed, u64::saturating_add);
        let (most, least) = (sum(|p| p.0), sum(|p| p.1));
        let room = limit.map_or(u64::MAX, |l| l - l / RESERVE);
        if let Some(limit) = limit.filter(|_| least > room) {
            return Err(TooMuch { needed: least.saturating_add(least / (RESERVE - 1) + 1), limit });
        }
        // Each part gets the same share of what it lacks to its usual size.
        let (spare, wanted) = (u128::from(room - least), u128::from((most - least).max(1)));
        let share = |(usual, least): MemoryPart| {
            let more = u128::from(usual - least) * spare.min(wanted) / wanted;
            least + more as u64 // at most `usual`
        };
        let [cache, writes, bodies, reads, maps, inodes, disk, delegations, leased] =
            std::array::from_fn(|i| share(parts[i]));
        let inodes = wishes.inodes.unwrap_or(inodes / INODE);
        Ok(Budgets { cache, writes, bodies, reads, maps, inodes, disk, delegations, leased })
    }

    /// As [`Budgets::new`] for a mount that applications use already: it goes on with less than was asked for.
    pub fn within(limit: Option<u64>, wishes: &Wishes) -> Budgets {
        let modest = Wishes { threads: wishes.threads, disk: wishes.disk, ..Wishes::default() };
        let least = Budgets {
            cache: CACHE.1,
            writes: WRITES.1,
            bodies: BODIES.1,
            reads: READS.1,
            maps: MAPS.1,
            inodes: INODES.1 / INODE,
            disk: wishes.disk.map_or(0, |_| DISK.1),
            delegations: DELEGATIONS.1,
            leased: LEASED.1,
        };
        Budgets::new(limit, wishes).unwrap_or_else(|error| {
            tracing::warn!(%error, "this mount continues with smaller caches");
            Budgets::new(limit, &modest).unwrap_or(least)
        })
    }
}

/// Environment variable with the memory of one mount in bytes, where several share a cgroup.
pub const MEMORY_VARIABLE: &str = "FUSEFS_MOUNT_MEMORY";

/// Memory limit of this process in bytes: the smallest of [`MEMORY_VARIABLE`], its cgroup and those above it, as far as
/// they can be seen.
pub fn limit() -> Option<u64> {
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let given = std::env::var(MEMORY_VARIABLE).ok().and_then(|n| n.parse().ok());
    limit_below(Path::new("/sys/fs/cgroup"), &own).into_iter().chain(given).min()
}

/// Bytes that programs of this machine can allocate without swapping; 0 where the system does not tell.
pub fn available() -> u64 {
    available_in(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()).unwrap_or(0)
}

/// Bytes of [`available`] that this process may borrow from: none under a limit, even one that was set after its start.
pub fn spare() -> u64 {
    if limit().is_some() { 0 } else { available() }
}

fn available_in(meminfo: &str) -> Option<u64> {
    let kib = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.strip_suffix("kB"))?;
    kib.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// As [`limit`] for a mount point of cgroup file systems and the content of `/proc/PID/cgroup`. A container may see its
/// own group as the root of the tree, or under a path of the host that is not there: then the root has the limit.
fn limit_below(root: &Path, own: &str) -> Option<u64> {
    let groups = own.lines().filter_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        match controllers {
            "" => Some([(root.to_owned(), path, "memory.max"), (root.join("unified"), path, "memory.max")].to_vec()),
            c if c.split(',').any(|c| c == "memory") => {
                Some([(root.join("memory"), path, "memory.limit_in_bytes")].to_vec())
            }
            _ => None,
        }
    });
    groups.flatten().filter_map(|(root, path, file)| smallest(&root, path, file)).min()
}

/// Smallest limit from a group up to the root.
fn smallest(root: &Path, path: &str, file: &str) -> Option<u64> {
    let below: PathBuf = path.trim_start_matches('/').into();
    if below.components().any(|c| !matches!(c, std::path::Component::Normal(_))) {
        return read(&root.join(file)); // outside of what this process sees
    }
    below.ancestors().filter_map(|group| read(&root.join(group).join(file))).min()
}

fn read(file: &Path) -> Option<u64> {
    /// cgroup v1 says "no limit" with a number near this one.
    const NONE: u64 = 1 << 62;
    // "max" is no number.
    std::fs::read_to_string(file).ok()?.trim().parse().ok().filter(|n| *n < NONE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        dir
    }

    #[test]
    fn available_memory_is_the_kernels_estimate() {
        assert_eq!(available_in("MemFree:  1 kB\nMemAvailable:    2048 kB\nBuffers:  3 kB\n"), Some(2 * MIB));
        assert_eq!(available_in("MemFree:  1 kB\n"), None);
    }

    #[test]
    fn the_smallest_limit_up_to_the_root_holds() {
        let v2 = tree(&[
            ("kubepods/memory.max", "max\n"),
            ("kubepods/pod1/memory.max", "1073741824\n"),
            ("kubepods/pod1/fuse/memory.max", "2147483648\n"),
        ]);
        let at = |own: &str| limit_below(v2.path(), own);
        assert_eq!(at("0::/kubepods/pod1/fuse\n"), Some(1 << 30));
        assert_eq!(at("0::/kubepods\n"), None);
        assert_eq!(at("0::/\n"), None);
        assert_eq!(at("0::/../elsewhere\n"), None);
        assert_eq!(at(""), None);

        // A container with a group namespace of its own, or without one: its group is the root that it sees.
        let own = tree(&[("memory.max", "536870912\n")]);
        assert_eq!(limit_below(own.path(), "0::/\n"), Some(512 << 20));
        assert_eq!(limit_below(own.path(), "0::/kubepods/pod1/fuse\n"), Some(512 << 20));
        assert_eq!(limit_below(own.path(), "0::/../../x\n"), Some(512 << 20));

        let v1 = tree(&[
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/docker/memory.limit_in_bytes", "3000000\n"),
            ("memory/docker/a/memory.limit_in_bytes", "9223372036854771712\n"),
            ("cpu/docker/a/memory.limit_in_bytes", "5\n"),
        ]);
        let own = "9:name=systemd:/\n4:cpu,memory:/docker/a\n1:cpu:/docker/a\n0::/\n";
        assert_eq!(limit_below(v1.path(), own), Some(3_000_000));
        assert_eq!(limit_below(v1.path(), "4:memory:/\n"), None);
    }

    fn total(b: &Budgets, threads: u64) -> u64 {
        let parts = [b.cache, b.writes, b.bodies, b.reads, b.maps, b.inodes * INODE, b.disk, b.delegations, b.leased];
        PROCESS + threads * READER + parts.iter().sum::<u64>()
    }

    /// Checks: SEMANTICS memory.
    #[test]
    fn options_beyond_the_limit_are_refused_with_both_numbers() {
        let gib = Some(1 << 30);
        let wishes = |cache: u64| Wishes { cache: Some(cache * MIB), threads: 2, ..Wishes::default() };
        assert_eq!(Budgets::new(gib, &wishes(512)).unwrap().cache, 512 * MIB, "the documentation's example");
        let refused = Budgets::new(gib, &wishes(1024)).unwrap_err();
        let text = refused.to_string();
        assert!(text.contains(&format!("{} MiB", refused.needed.div_ceil(MIB))) && text.contains("1024 MiB"), "{text}");
        assert!(Budgets::new(Some(refused.needed), &wishes(1024)).is_ok(), "what it asks for is enough");
        assert!(Budgets::within(gib, &wishes(1024)).cache < 512 * MIB);
        assert_eq!(Budgets::within(Some(1), &wishes(1024)).cache, CACHE.1);
        assert_eq!(Budgets::new(None, &wishes(1 << 20)).unwrap().cache, 1 << 40);
        let usual = Budgets::new(None, &Wishes::default()).unwrap();
        assert_eq!((usual.cache, usual.writes, usual.inodes, usual.disk), (256 * MIB, 128 * MIB, 200_000, 0));
        let disk = |limit, bytes| Budgets::within(limit, &Wishes { disk: Some(bytes), ..Wishes::default() }).disk;
        assert_eq!((disk(None, 10 << 30), disk(None, 1 << 50), disk(Some(1), 1)), (56 * MIB, 144 * MIB, 8 * MIB));
    }

    proptest! {
        #[test]
        fn all_parts_fit_below_the_limit(
            limit in 0u64..8 << 30,
            cache in prop::option::of(0u64..4 << 30),
            writes in prop::option::of(0u64..4 << 30),
            inodes in prop::option::of(0u64..10_000_000),
            disk in prop::option::of(0u64..1 << 50),
            threads in 1u64..64,
        ) {
            let wishes = Wishes { cache, writes, inodes, disk, threads };
            if let Ok(b) = Budgets::new(Some(limit), &wishes) {
                prop_assert!(total(&b, threads) <= limit - limit / RESERVE);
                prop_assert!(cache.is_none_or(|c| c == b.cache) && writes.is_none_or(|w| w == b.writes));
                prop_assert!(inodes.is_none_or(|i| i == b.inodes));
                prop_assert!(b.bodies >= BODIES.1 && b.reads >= READS.1 && b.maps >= MAPS.1);
            }
        }
    }
}
