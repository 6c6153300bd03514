//! Every limit, in one place. Units are in the names.

/// Longest name in bytes.
pub const NAME_MAX: usize = 255;
/// Longest symlink target in bytes.
pub const SYMLINK_MAX: usize = 4095;
/// Longest path in bytes (checked where we parse paths: CLI, CSI).
pub const PATH_MAX: usize = 4096;
/// Longest xattr name in bytes.
pub const XATTR_NAME_MAX: usize = 255;
/// Xattr with the capabilities of a program; each write to the program removes it.
pub const XATTR_CAPABILITY: &str = "security.capability";
/// Longest xattr value in bytes.
pub const XATTR_VALUE_MAX: usize = 64 << 10;
/// All xattr names of one inode as listxattr returns them.
pub const XATTR_LIST_MAX: usize = 64 << 10;
/// All xattr names and values of one inode, apart from access control lists.
pub const XATTR_BYTES_MAX: u64 = 1 << 20;
/// Longest access control list: kernels read no more than a page of 4 KiB.
pub const ACL_BYTES_MAX: usize = 4096;
/// Largest link count of a file.
pub const LINK_MAX: u32 = 1 << 30;
/// Smallest capacity of a volume in bytes: less can only be a number without its unit. (0 = unlimited.)
pub const CAPACITY_MIN: u64 = 1 << 20;
/// Largest file size in bytes.
/// Linux's file offsets are signed.
pub const FILE_SIZE_MAX: u64 = i64::MAX as u64;
/// Collisions of one 59-bit name hash in one directory; the 17th is ENOSPC.
pub const NAME_COLLISIONS_MAX: usize = 16;

/// Stamps of other processes move our own at most this far ahead of our time.
pub const CLOCK_SKEW_MAX_NS: u64 = 500_000_000;

/// Plain bytes of a full object.
pub const OBJECT_BYTES_MAX: usize = 4 << 20;
/// Plain bytes of one object frame.
pub const FRAME_BYTES: usize = 64 << 10;
/// Bytes of an object's header.
pub const OBJECT_HEADER_BYTES: usize = 64;
/// Smallest disk cache of a mount: with less, few files of some MiB would fit.
pub const DISK_CACHE_BYTES_MIN: u64 = 64 << 20;
/// Inline bytes of one commit.
pub const INLINE_COMMIT_BYTES_MAX: usize = 16 << 10;
/// Inline bytes of one commit that is staged: it has more than [`INLINE_COMMIT_BYTES_MAX`], and is packed soon.
pub const STAGED_COMMIT_BYTES_MAX: usize = COMMAND_BYTES_MAX - (64 << 10);
/// Up to so many dirty bytes of a file, mounts stage them instead of uploading an object.
pub const STAGE_UP_TO_BYTES: usize = 256 << 10;
/// Staged bytes of one partition before commits must use objects.
pub const STAGED_PER_PARTITION_BYTES: u64 = 256 << 20;
/// Staged bytes in all replicas of a metanode before the partitions that it leads stage no more.
pub const STAGED_PER_NODE_BYTES: u64 = 1 << 30;
/// Unpacked inline bytes of one partition before commits must use objects.
pub const INLINE_BUDGET_BYTES: u64 = 1 << 30;
/// Inline bytes of a partition from which on its leader packs them into objects.
pub const PACK_ABOVE_BYTES: u64 = INLINE_BUDGET_BYTES / 2;
/// Extents in one pack. Each costs its command about as much as a record that it cuts ([`CUT_BATCH`]).
pub const PACK_EXTENTS_MAX: usize = 1024;
/// Blob file segment.
pub const BLOB_SEGMENT_BYTES: u64 = 64 << 20;
/// Extents or files in one commit command.
pub const COMMIT_ITEMS_MAX: usize = 256;

/// Most records that a command removes besides those it names (extents below a truncation, what a session leaves
/// behind). Later commands remove the rest. About 6 us each.
pub const CUT_BATCH: usize = 1024;
/// Ranges of one file that wait to be cut; with more, commits to it are Overloaded until the leader has cut some.
pub const COVERS_PER_FILE_MAX: usize = 1024;

/// Stored replies of one session in one partition.
pub const REPLIES_PER_SESSION_MAX: usize = 64 << 10;
/// Bytes of stored replies in a partition, ascending, and the replies that a session may have from there on. It may
/// always have some, so that none can stop the others. A mount of release 12efeeca with a request that waits
/// acknowledges the later ones only when it has 4,096.
pub const REPLIES_BY_BYTES: [(u64, usize); 2] = [(32 << 20, 8192), (64 << 20, 1024)];
/// Intervals of acknowledged numbers kept per session and partition; a client that acknowledges everything up to its
/// first operation in flight needs one per counter.
pub const ACK_INTERVALS_MAX: usize = 1024;
/// Locks on one inode, of all owners; beyond it ENOLCK.
/// They are bounded because the partition keeps them in memory.
pub const LOCKS_PER_INODE_MAX: usize = 4096;
/// Calls that wait for locks in one partition, as far as its leader remembers them. With more it forgets all, and they
/// come again.
pub const LOCK_WAITERS_MAX: usize = 64 << 10;
/// Those for locks on one inode. More wait, too, but behind all of these, and find out by asking.
pub const LOCK_WAITERS_PER_INODE_MAX: usize = 1024;
/// Owners in one query about what they wait for, calls in its reply, and owners that each of these calls waits for.
/// A cycle across several partitions is found if one search for it meets no more than that.
pub const LOCK_WAITS_MAX: usize = 64;
/// Tombstones of ended sessions in one partition.
pub const ENDED_SESSIONS_MAX: usize = 64 << 10;
/// Transactions between a coordinator's acknowledgement floor and its next number.
pub const TXN_WINDOW_MAX: u64 = 4096;
/// Acknowledged ranges in one envelope.
pub const ACK_RANGES_MAX: usize = 256;
/// Operations in one batch of a delegation. Its bytes are those of a command ([`COMMAND_BYTES_MAX`]).
pub const WRITE_BEHIND_OPS_MAX: usize = 256;
/// Pieces of files in all of them: the names of puts into the blob file have 16 bits for what one command brings.
pub const WRITE_BEHIND_PIECES_MAX: usize = 4096;
/// Files that a batch names as opened; it ends there.
pub const WRITE_BEHIND_OPENED_MAX: usize = 4096;
/// Write-behind operations of a mount that its partitions have not applied yet. With more, calls wait.
pub const PENDING_OPS_MAX: usize = 64 << 10;
/// Directories in one request for empty ones. Its stored reply has about 150 bytes for each.
pub const DELEGATE_EMPTY_MAX: usize = 64;
/// Values that say what a write-behind operation found.
pub const WRITE_BEHIND_FOUND_MAX: usize = 8;
/// Inode numbers that a delegation has for new inodes.
pub const DELEGATED_INOS: u64 = 4096;
/// It gets more when it has fewer than these.
pub const DELEGATED_INOS_MIN: u64 = 2048;
/// A delegate acknowledges operations locally for so long after it has sent the last request that its partition has
/// replied to. That is far less than the silence after which it can be evicted.
pub const SHADOW_TRUST_MS: u64 = 6_000;
/// Pause after which it says that it lives, if it has nothing else to send.
pub const DELEGATION_RENEW_MS: u64 = 2_000;
/// Default time for which a stopped client on a living machine is not evicted. It outlasts a restart, a failover and
/// kubelet's longest back-off.
pub const DELEGATION_TIMEOUT_MS: u64 = 600_000;
/// The lowest setting of that time.
pub const DELEGATION_TIMEOUT_MS_MIN: u64 = 10_000;
/// Pause before the same directory is recalled from a delegate again.
pub const RECALL_EVERY_MS: u64 = 250;
/// Directories in one recall; with more, the recall is for all.
pub const RECALL_DIRS_MAX: usize = 256;
/// Delegations and directories that a leader remembers for that pause. What it forgets is recalled again.
pub const RECALLS_MAX: usize = 64 << 10;
/// Directories of a partition on whose names sessions have leases. Lookups in further ones get none.
pub const LEASED_DIRS_MAX: usize = 16 << 10;
/// Entries of a partition on which sessions have leases. Further ones get none.
pub const LEASED_ENTRIES_MAX: usize = 64 << 10;
/// Entries on which one mount has leases.
pub const LEASED_ENTRIES_PER_MOUNT: usize = 256;
/// For so long a directory or entry gets no lease after a change has had to wait for one.
pub const NAME_LEASE_PAUSE_MS: u64 = 10_000;
/// Replicas on one metanode: its heartbeat reports each.
pub const REPLICAS_PER_NODE_MAX: usize = 16 << 10;
/// Problems that a check of a partition lists; one more line says how many are left out.
pub const FSCK_PROBLEMS_MAX: usize = 1000;
/// Inodes, names or sessions in one reply to the check of a volume, and inodes in one of its queries.
pub const CHECK_ROWS_MAX: usize = 64 << 10;
/// Records that a partition looks at for one reply.
pub const CHECK_LOOKS_MAX: u64 = 256 << 10;
/// Bytes of names in one reply.
pub const CHECK_NAME_BYTES_MAX: usize = 2 << 20;
/// Directories, and files, in one query about a tree.
pub const TREE_ASKED_MAX: usize = 64 << 10;
/// Entries that a partition counts for one reply about a tree. Each adds at most one row to it.
pub const TREE_LOOKS_MAX: u64 = 128 << 10;
/// Quotas of a volume: those of directories, and as many of users and groups.
pub const QUOTAS_MAX: usize = 4096;
/// Sessions in one reply about what they do.
pub const SESSION_LOADS_MAX: usize = 16 << 10;
/// Entries in one readdir reply.
pub const READDIR_ENTRIES_MAX: usize = 1024;
/// Access times in one command.
pub const ATIMES_MAX: usize = 1024;
/// Extents in one reply.
pub const EXTENTS_REPLY_MAX: usize = 4096;
/// Inodes whose attributes are asked for along with another one's.
pub const GETATTR_ALSO_MAX: usize = 64;
/// Extents in the reply to an open: a small file has one, and each may be an inline put to be read.
pub const OPEN_EXTENTS_MAX: usize = 4;
/// Removed names in one reply about the trash. As text they fit into an extended attribute, however long they are.
pub const TRASH_NAMES_MAX: usize = 128;
/// Inline file bytes in one reply; the caller requests the rest from where the reply ends. This keeps a reply below the
/// limit on messages.
pub const INLINE_REPLY_BYTES_MAX: u64 = 1 << 20;

/// Largest gRPC message in bytes.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Largest raft command in bytes.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;
/// Commands batched into one raft entry.
pub const PROPOSAL_BATCH_MAX: usize = 256;
/// Bytes batched into one raft entry.
pub const PROPOSAL_BATCH_BYTES_MAX: usize = 1 << 20;
/// Proposals waiting for one group.
pub const PROPOSAL_QUEUE_MAX: usize = 4096;
/// Reads of one group that wait until its leadership is confirmed; one round serves all of them.
pub const READ_QUEUE_MAX: usize = 16 << 10;

/// Log segment.
pub const LOG_SEGMENT_BYTES: u64 = 64 << 20;
/// Checkpoint when this many log bytes would have to be replayed.
pub const CHECKPOINT_LOG_BYTES: u64 = 64 << 20;
/// Log entries of one node whose places are kept in memory, 32 bytes each, before checkpoints are cut earlier.
pub const LOG_INDEX_ENTRIES: usize = 4 << 20;
/// Snapshot transfer chunk.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Bytes per second that a metanode sends to replicas without a vote, all copies together.
pub const MOVE_BYTES_PER_S: u64 = 32 << 20;
/// Log entries that a learner may lack when it gets a vote. With more, commits might wait for it.
pub const LEARNER_BEHIND_MAX: u64 = 1000;
/// How long a metanode may be silent before its replicas are made anew elsewhere.
pub const HEAL_GRACE_MS: u64 = 600_000;
/// Shortest and longest time for which a volume keeps what is removed, in seconds.
pub const TRASH_S: (u64, u64) = (60, 366 * 24 * 3600);
/// Longest name of a zone in bytes.
pub const ZONE_BYTES_MAX: usize = 253;

/// Lease of a session in milliseconds.
pub const LEASE_MS: u64 = 20_000;
/// Sessions of a volume at a time. Each costs all masters some memory.
pub const SESSIONS_PER_VOLUME_MAX: usize = 32 << 10;
/// Sessions of a publication: a mount has one, and a stolen mount token opens no more than these.
pub const SESSIONS_PER_PUBLICATION_MAX: usize = 256;
/// How long the masters keep a session that its client does not renew.
pub const SESSION_TTL_MS: u64 = 24 * 3600 * 1000;
/// How long a mount token is good for, in seconds. The node plugin replaces it after half of that.
pub const MOUNT_TOKEN_S: u64 = 7 * 24 * 3600;
/// Most access tokens that the masters remember.
pub const ACCESS_TOKENS_MAX: usize = 4096;
/// Longest life of an access token, in seconds.
pub const ACCESS_TOKEN_S_MAX: u64 = 2 * 366 * 24 * 3600;
/// How long the access token is good for that a node gets for a proof, in seconds. The node plugin replaces it after
/// half of that.
pub const NODE_TOKEN_S: u64 = 3600;
/// Longest note to an access token, in bytes.
pub const TOKEN_NOTE_BYTES_MAX: usize = 200;
/// Grace before the objects of a dead extent are deleted (= lease grace).
pub const OBJECT_GRACE_MS: u64 = LEASE_MS;
/// How long a close waits for the object store before EIO.
pub const CLOSE_TIMEOUT_MS: u64 = 30_000;
/// Dirty data is committed at most this long after the write.
pub const DIRTY_AGE_MAX_MS: u64 = 5_000;
/// Port of a master when an address has none.
pub const MASTER_PORT: u16 = 7000;
/// Port of a metanode when an address has none.
pub const METANODE_PORT: u16 = 7001;
/// How long a command-line call may take before it says what is wrong.
pub const CLI_TIMEOUT_MS: u64 = 15_000;

/// Default partitions of a volume.
pub const PARTITIONS_DEFAULT: u32 = 3;
/// Most partitions of a volume.
pub const PARTITIONS_MAX: u32 = 1024;
/// Files that a partition names for the damaged objects of one request.
pub const FILES_OF_OBJECTS_MAX: usize = 65_536;
/// Default replicas of a partition.
pub const REPLICAS_DEFAULT: u32 = 3;
/// Inodes in one allocation range of a partition.
pub const RANGE_INOS: u64 = 1 << 40;
/// Directories at this depth or above it spread over partitions; deeper ones stay with their parent.
pub const SPILL_DEPTH_MAX: u8 = 2;
