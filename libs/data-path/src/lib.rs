//! File data: where bytes live, how they get there and how they come back (PROTOCOL 30-41).
//!
//! - [`object`]: the [`ObjectStore`] trait and its stores: S3, a directory, memory; wrappers that inject faults, retry,
//!   send late reads again and report a degraded store; the probe.
//! - [`layout`]: the object format (header, 64 KiB frames with CRCs), pure.
//! - [`coding`]: encryption and compression, as a layer around a store.
//! - [`reader`]: extents -> coalesced, verified range reads; block cache; read-ahead.
//! - [`disk_cache`]: what was read or written, on a local disk.
//! - [`writer`]: one queue per inode, uploads in parallel, commits in order.
//! - [`journal`]: what makes acknowledged writes survive the death of the client.
//! - [`DataPath`]: all of it for one mount.
//!
//! This is the only crate that names an S3 SDK. It needs a tokio runtime and follows its (possibly paused) time.
//!
//! # How a file system uses it
//!
//! [`DataPath::open`] starts it. [`DataPath::try_write`] and [`DataPath::try_read`] do not wait for room, cluster or
//! store, and any thread may call them; when they return None, [`DataPath::write`] and [`DataPath::read`] do the work.
//!
//! - Each write has a [`WriteContext`] with the newest `trunc_seq` that the caller knows, so that the partition clips
//!   the write if the file was truncated since. Data above 64 KiB is kept without a copy, so pass `Bytes` that own
//!   just the data.
//! - The caller passes attributes from the cluster to [`DataPath::observe`], which drops outdated extents, and overlays
//!   them with [`DataPath::dirty_attr`] before the kernel gets them.
//! - A truncation takes these steps, in this order: [`DataPath::truncate_barrier`], the RPC, its attributes into the
//!   cache, [`Barrier::truncated`], drop of the barrier, the reply. Without `truncated` the barrier puts back the
//!   bytes that it has taken out, so a failed RPC costs nothing.
//! - Attributes may be set behind the bytes of a small file ([`DataPath::set_attributes`]). Before they are set in
//!   another way comes [`DataPath::commit_attributes`].
//! - close(2) is [`DataPath::flush`]. With [`DataPath::close`] it does not wait, and the caller has to await
//!   [`DataPath::before_removal`] before it removes anything.
//! - While the object store does not respond, fails or is slow, [`DataSettings::problems`] has a fault that says so.
//!
//! # With a journal
//!
//! A new mount makes its files with [`journal::create_files`] and [`Journal::format`](journal::Journal::format). Each
//! client process then begins like this:
//!
//! 1. [`Journal::lock`](journal::Journal::lock) waits until the previous client is dead. From then on this process must
//!    not close any descriptor of the first file.
//! 2. [`Journal::open`](journal::Journal::open) reads the header, which names mount, session and boot.
//! 3. [`Journal::begin_incarnation`](journal::Journal::begin_incarnation) gives this process its incarnation. The
//!    client opens the session with it, and notes that session with
//!    [`Journal::set_session`](journal::Journal::set_session).
//! 4. [`Replay::read`] reads what was not committed, and [`DataPath::open`] brings it back. After an error the mount
//!    cannot go on. Between the two calls [`WriteBehindRecords::of`] takes the write-behind operations, which the
//!    client has acknowledged under a delegation: the data path keeps their records and knows nothing else of them.
//!
//! A clean end is [`DataPath::sync_all`], then [`Journal::make_void`](journal::Journal::make_void).
//!
//! A client writes what an earlier mount has left under the mount id and session of that mount. Then
//! [`Journal::begin_replay`](journal::Journal::begin_replay) takes the place of step 3, and tells how to read the
//! journal. After a reboot, or when other mounts may have written since, [`Replay::screen`] comes between the two calls
//! of step 4: after a power loss the journal may not know that a write was committed and overwritten. [`journal::park`]
//! puts a journal aside that cannot be written to its volume. [`journal::inspect`] and [`journal::export`] read it
//! there, and [`journal::discard`] empties it.

pub mod disk_cache;
pub mod journal;
pub mod layout;
mod memory;
pub mod metadata;
pub mod object;
mod pace;
mod path;
pub mod reader;
pub mod settings;
mod sums;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
pub mod writer;

pub use disk_cache::{CacheOwner, DiskCache, DiskCacheSettings};
pub use fusefs_deadline::Deadline;
pub use journal::{WriteBehindRecords, WriteBehindRefusal};
pub use memory::release_free_pages;
pub use metadata::{ExtentMap, FileMetadata, ListedFile};
pub use object::{ObjectStore, PutMode, StoreError, coding, source::ExternalError, sources::Sources};
pub use path::{Barrier, DataParts, DataPath, MemoryCharge, Shutdown};
pub use reader::{FileBytes, FirstExtents, WarmedRange};
pub use settings::DataSettings;
pub use writer::{AppendPart, Credits, DirtyAttr, Replay, WriteContext, WriteFailure};
