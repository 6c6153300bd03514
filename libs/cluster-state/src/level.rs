//! Levels of the masters' log. A master stops at a command that it does not know. So a command that came later has a
//! level, and the state has one, too: the leading master logs no command above it, and raises it when all masters know
//! the next one. Until then the masters can go back to the version before.

/// Newest level of log commands that this binary knows.
pub const LEVEL: u32 = 15;
/// Level of a new cluster.
pub const FIRST: u32 = 1;
/// From this one on replicas move, and the snapshot has what belongs to it.
pub const MOVES: u32 = 2;
/// From this one on the masters know zones of metanodes, and replicas also move to be spread.
pub const ZONES: u32 = 3;
/// From this one on masters come and go. No command has this level: earlier masters count their peers.
pub const MASTERS: u32 = 4;
/// From this one on
/// - the masters remember access tokens;
/// - secrets of sessions say what the session may not do. Earlier masters take such secrets for wrong ones;
/// - a partition that has lost most of its replicas can go on with one of them;
/// - a metanode that is to stay is not removed. Earlier masters would remove it, so all do below this level.
pub const ACCESS_AND_RECOVERY: u32 = 5;
/// From this one on it can be set how long a volume keeps what is removed.
pub const TRASH: u32 = 6;
/// From this one on the objects of a new volume have a prefix of their own, and mounts may get keys for it alone.
pub const VOLUME_KEYS: u32 = 6;
/// From this one on volumes have restore points.
pub const POINTS: u32 = 7;
/// From this one on volumes gain partitions.
pub const GROWTH: u32 = 8;
/// From this one on the address of a store can change.
pub const STORE_ADDRESS: u32 = 9;
/// From this one on a backup ages from when the next one was made, and backups are thinned gradually. No command has
/// this level: earlier masters would drop other backups for the same commands.
pub const RETENTION: u32 = 10;
/// From this one on a deleted volume keeps its backups, points can be pinned, and a clone keeps its base until it has
/// a backup.
pub const UNDELETE: u32 = 11;
/// From this one on silent sessions can be evicted, and the masters remember whose mounts may return.
pub const EVICTION: u32 = 12;
/// From this one on a store can ask for server-side encryption. Earlier masters would drop that with the next probe.
pub const SSE: u32 = 13;
/// From this one on a store can be encrypted or compressed.
pub const CODING: u32 = 14;
/// From this one on the masters know sources, from which files are imported.
pub const SOURCES: u32 = 15;
