//! A client with file data. It writes inline bytes and objects, overwrites, cuts and removes them, and has removed
//! files back from the trash. Meanwhile leaders pack, compact and delete. It knows each byte that was acknowledged, and
//! must find it for as long as the file has a name or its time in the trash is not over. The end is in `audit`.

mod audit;
mod trash;

use crate::sim::{
    env::{SimRng, pause_ms},
    nodes::Who,
    store::{GRACE, SimStore},
    work::{SimClient, create},
};
use bytes::Bytes;
use fusefs_data_path::{ObjectStore, PutMode, layout};
use fusefs_types::{
    Extent, FsError, FsResult, Ino, ObjectId, Rng, Source,
    ops::{Commit, CommitFile, NewNode, Piece, Read, ReadReply, SetAttr, Write, WriteReply},
};
use std::sync::{Arc, LazyLock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trash::RemovedFile;

/// Files with a name, at most.
const FILES: usize = 3;
/// Longest pause between two steps.
const PAUSE_MS: u64 = 300;
/// Inline writes have these lengths, and one of a few places: so one may take the place of bytes that are being packed.
const SMALL: u64 = 700;
const STAGED: u64 = 30 << 10;
const PLACES: u64 = 3;
const PLACE: u64 = 20 << 10;
/// Least bytes of an object. Leaders compact none with fewer than 64 KiB of dead ones.
const LARGE: u64 = 80 << 10;

/// Each write is some part of these bytes.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let rng = SimRng::new(0);
    (0..LARGE).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
});

/// A file as its client knows it.
struct KnownFile {
    ino: Ino,
    /// Directory and name, or the last ones.
    place: (Ino, String),
    bytes: Vec<u8>,
    trunc_seq: u64,
    /// The trash does not take it for a temporary file.
    is_old: bool,
}

/// The client.
pub struct FileClient {
    /// Its names are in the history.
    pub worker: SimClient,
    store: Arc<SimStore>,
    wire: Arc<dyn ObjectStore>,
    rng: Arc<SimRng>,
    has_trash: bool,
    files: Vec<KnownFile>,
    removed: Vec<RemovedFile>,
    /// Names and objects so far.
    made: u64,
}

impl FileClient {
    /// Makes the first files. `has_trash`: from then on the volume keeps what is removed.
    pub async fn new(worker: SimClient, store: &Arc<SimStore>, seed: u64, has_trash: bool) -> Result<Self, String> {
        let wire = store.endpoint(Who::Client(worker.n), CancellationToken::new());
        let (store, rng, files, removed) = (store.clone(), SimRng::new(seed ^ 0xf11e5), Vec::new(), Vec::new());
        let mut client = FileClient { worker, store, wire, rng, has_trash, files, removed, made: 0 };
        for n in 0..FILES {
            client.make(true).await?;
            client.write_inline(n, SMALL).await?;
        }
        if has_trash {
            client.begin_trash().await?;
        }
        Ok(client)
    }

    /// Makes this many steps.
    pub async fn run(mut self, steps: u64) -> Result<FileClient, String> {
        for _ in 0..steps {
            pause_ms(self.rng.below(PAUSE_MS)).await;
            self.step().await?;
        }
        Ok(self)
    }

    async fn step(&mut self) -> Result<(), String> {
        let n = self.rng.below(FILES as u64) as usize;
        if !self.removed.is_empty() && self.rng.below(3) == 0 {
            return self.visit_trash().await;
        }
        let Some(file) = self.files.get(n) else { return self.make(false).await };
        // First, or the next change might hide what is wrong.
        self.check(file).await?.ok_or_else(|| format!("file {} is gone", file.ino))?;
        match self.rng.below(if self.has_trash { 12 } else { 10 }) {
            0..=2 => self.write_inline(n, SMALL).await,
            3 => self.write_inline(n, STAGED).await,
            4..=6 => self.write_object(n).await,
            7 => self.punch(n).await,
            8 => self.truncate(n).await,
            _ => self.remove(n).await,
        }
    }

    fn count(&self, what: &'static str) {
        self.store.net.counts.add(what);
    }

    /// A name that no other client touches.
    fn new_place(&mut self) -> (Ino, String) {
        self.made += 1;
        (self.worker.base(), format!("own-data{}", self.made))
    }

    async fn make(&mut self, is_old: bool) -> Result<(), String> {
        let place = self.new_place();
        match self.worker.write(create(place.0, &place.1, NewNode::File)).await {
            Ok(WriteReply::Created { attr, .. }) => {
                self.files.push(KnownFile { ino: attr.ino, place, bytes: Vec::new(), trunc_seq: 0, is_old });
                Ok(())
            }
            odd => Err(format!("create of {place:?} answered {odd:?}")),
        }
    }

    fn noise(&self, len: u64) -> Bytes {
        let from = self.rng.below(NOISE.len() as u64 - len);
        NOISE.slice(from as usize..(from + len) as usize)
    }

    /// Commits one piece, after which the file has these bytes there.
    async fn commit(&mut self, n: usize, piece: Piece, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let KnownFile { ino, trunc_seq, .. } = self.files[n];
        let (from, to) = (offset as usize, offset as usize + bytes.len());
        let is_inline = matches!(piece, Piece::Inline { .. });
        let (pieces, grow_to) = (vec![piece], to as u64);
        let file = CommitFile { ino, trunc_seq, pieces, mtime: None, grow_to, kill_priv: false, set: None };
        let done = self.worker.change(&Write::Commit(Commit { files: vec![file] })).await;
        // Also for a small piece: the retry of a commit that was refused for want of room gets this reply.
        if done == Err(FsError::UseObject) && is_inline {
            return Ok(()); // the next comparison shows that no copy of the request has changed the file
        }
        done.map_err(|e| format!("a commit to file {ino}: {e:?}"))?;
        let known = &mut self.files[n].bytes;
        known.resize(known.len().max(to), 0);
        known[from..to].copy_from_slice(bytes);
        Ok(())
    }

    async fn write_inline(&mut self, n: usize, len: u64) -> Result<(), String> {
        let (offset, bytes) = (self.rng.below(PLACES) * PLACE, self.noise(len));
        self.commit(n, Piece::Inline { offset, bytes: bytes.clone() }, offset, &bytes).await
    }

    async fn write_object(&mut self, n: usize) -> Result<(), String> {
        let (offset, len) = (self.rng.below(LARGE), LARGE + self.rng.below(LARGE));
        let (grant, home, bytes) = (self.worker.client.grant(), self.files[n].ino, self.noise(len));
        self.made += 1;
        let id = ObjectId { session: grant.session, incarnation: grant.token.incarnation, counter: self.made };
        let body = layout::encode(&id, home, len, [&bytes[..]].into_iter());
        while self.wire.put(&id.key(), body.clone(), PutMode::Any).await.is_err() {
            pause_ms(PAUSE_MS).await;
        }
        let extent = Extent { offset, len, codec: 0, source: Source::Object { id, home, skip: 0 } };
        self.commit(n, Piece::Extent(extent), offset, &bytes).await
    }

    async fn punch(&mut self, n: usize) -> Result<(), String> {
        let offset = self.rng.below(LARGE);
        let len = LARGE + self.rng.below(LARGE);
        self.commit(n, Piece::Hole { offset, len }, offset, &vec![0; len as usize]).await
    }

    async fn truncate(&mut self, n: usize) -> Result<(), String> {
        let (ino, size) = (self.files[n].ino, self.rng.below(LARGE));
        match self.worker.change(&Write::SetAttr(SetAttr { ino, size: Some(size), ..SetAttr::default() })).await {
            Ok(WriteReply::Attr(attr)) => self.files[n].trunc_seq = attr.trunc_seq,
            odd => return Err(format!("truncation of file {ino} answered {odd:?}")),
        }
        self.files[n].bytes.resize(size as usize, 0);
        Ok(())
    }

    /// Compares a file with what was acknowledged, and returns its extents; None = there is no such inode.
    ///
    /// An object may die as soon as the partition has named it. Its body must stay for the grace (PROTOCOL 32).
    async fn check(&self, file: &KnownFile) -> Result<Option<Vec<Extent>>, String> {
        let ino = file.ino;
        loop {
            let asked = Instant::now();
            let read = Read::Extents { ino, offset: 0, len: u64::MAX >> 1, data: true };
            let (attr, extents, inline) = match self.worker.client.read(read).await {
                Ok(ReadReply::Extents { attr, extents, inline, .. }) => (attr, extents, inline),
                Err(FsError::NotFound) => return Ok(None),
                odd => return Err(format!("extents of file {ino}: {odd:?}")),
            };
            match self.assemble(attr.size, &extents, &inline).await {
                Ok(bytes) if bytes == file.bytes => {
                    self.count("files compared");
                    return Ok(Some(extents));
                }
                Err(FsError::NotFound) if asked.elapsed() >= GRACE => {}
                Err(FsError::NotFound) => {
                    return Err(format!("file {ino} uses an object that is deleted: {extents:?}"));
                }
                Ok(_) | Err(_) => return Err(format!("file {ino} has other bytes than were written: {extents:?}")),
            }
        }
    }

    /// The bytes of a file, with what the store has in this moment.
    async fn assemble(&self, size: u64, extents: &[Extent], inline: &[(u32, Bytes)]) -> FsResult<Vec<u8>> {
        let mut all = vec![0; size as usize];
        for (n, e) in (0..).zip(extents) {
            let bytes = match e.source {
                Source::Zero => continue,
                Source::External { .. } => return Err(FsError::Corrupt),
                Source::Inline { .. } => inline.iter().find(|(at, _)| *at == n).ok_or(FsError::Corrupt)?.1.clone(),
                Source::Object { id, skip, .. } => {
                    let run = layout::frames_of(skip, e.len);
                    let body = self.store.bodies.get(&id.key(), Some(layout::byte_range(&run))).await;
                    let frames = layout::decode_frames(&id, &run, &body.map_err(|_| FsError::NotFound)?);
                    let plain = Bytes::from(frames.map_err(|_| FsError::Corrupt)?.concat());
                    plain.slice(plain.len().min((skip % layout::FRAME) as usize)..)
                }
            };
            let to = all.get_mut(e.offset as usize..e.end() as usize).ok_or(FsError::Corrupt)?;
            to.copy_from_slice(bytes.get(..to.len()).ok_or(FsError::Corrupt)?);
        }
        Ok(all)
    }
}
