//! The data path of a real mount, for the time in which the link to the store is broken.

use crate::sim::{
    env::{SimClock, pause_ms},
    nodes::Who,
    work::{create, unlink},
    world::World,
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{DataParts, DataPath, DataSettings, ExtentMap, FileMetadata, WriteContext};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Attr, FsError, FsResult, Ino,
    ids::OpId,
    ops::{Append, Commit, CommitFile, NewNode, Read, ReadReply, Write, WriteReply},
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Bytes of a write that travels inline, and of one that needs an object.
const SMALL: usize = 600;
const LARGE: usize = 20 << 10;
/// Between two small writes.
const PAUSE_MS: u64 = 1_500;

/// Commits and extents, without caches. Nothing appends here.
struct PlainMetadata(Arc<MetaClient>);

#[async_trait]
impl FileMetadata for PlainMetadata {
    fn begin_commit(&self) -> u64 {
        self.0.begin_commit()
    }
    fn resume_commits(&self, unfinished: &[u64]) {
        self.0.resume_commits(unfinished);
    }
    fn acknowledge(&self, number: u64) {
        self.0.acknowledge(self.0.journal_op(number));
    }
    async fn commit(&self, number: u64, file: CommitFile) -> FsResult<Attr> {
        match self.0.write(self.0.journal_op(number), Write::Commit(Commit { files: vec![file] })).await? {
            WriteReply::Committed(attrs) => attrs.first().copied().ok_or(FsError::Io),
            _ => Err(FsError::Io),
        }
    }
    async fn commit_appended(&self, _: u64, _: CommitFile) -> FsResult<Attr> {
        Err(FsError::NotSupported)
    }
    async fn append(&self, _: OpId, _: Append) -> FsResult<(u64, Attr)> {
        Err(FsError::NotSupported)
    }
    async fn extents(&self, ino: Ino, offset: u64, len: u64) -> FsResult<ExtentMap> {
        match self.0.read(Read::Extents { ino, offset, len, data: true }).await? {
            ReadReply::Extents { attr, extents, inline, end } => Ok(ExtentMap { attr, extents, inline, end }),
            _ => Err(FsError::Io),
        }
    }
}

/// A mount that writes files.
pub struct SimWriter {
    client: Arc<MetaClient>,
    data: Arc<DataPath>,
}

impl SimWriter {
    /// Opens its session.
    pub async fn mount(world: &World, n: usize) -> Result<SimWriter, String> {
        let client = world.mount(n).await?;
        let (grant, store) = (client.grant(), world.store.endpoint(Who::Client(n), CancellationToken::new()));
        let (metadata, clock) = (Arc::new(PlainMetadata(client.clone())), SimClock::new(Instant::now(), 0));
        let parts = DataParts::new(store, metadata, clock, grant.session, grant.token.incarnation);
        // Without staging, a file of `LARGE` bytes needs the store.
        let settings = DataSettings { staged_bytes: 0, ..DataSettings::default() };
        let data = DataPath::open(DataParts { settings, ..parts });
        Ok(SimWriter { client, data })
    }

    /// Makes a file, and returns when its bytes are safe.
    async fn write(&self, dir: Ino, text: &str, len: usize) -> FsResult<Ino> {
        let made = self.client.write_internal(create(dir, text, NewNode::File)).await?;
        let WriteReply::Created { attr, .. } = made else { return Err(FsError::Io) };
        self.data.write(attr.ino, 0, Bytes::from(vec![len as u8 + 1; len]), WriteContext::default()).await?;
        self.data.fsync(attr.ino).await.map(|()| attr.ino)
    }

    /// Reads a file as the partition has it now, and removes it.
    async fn take(&self, dir: Ino, text: &str, ino: Ino, len: usize) -> Result<(), String> {
        self.data.invalidate(ino);
        let found = self.data.read(ino, 0, len + 1).await.map_err(|e| format!("reading {text}: {e:?}"))?;
        if found != vec![len as u8 + 1; len] {
            return Err(format!("{text} has other bytes than were written"));
        }
        self.client.write_internal(unlink(dir, text, false)).await.map(drop).map_err(|e| format!("{text}: {e:?}"))
    }

    /// Writes a large file, which may wait for the store until `over`. Small ones beside it must not, although leaders
    /// want to pack them. Then all must be there.
    pub async fn work(&self, dir: Ino, patience: Duration, over: &CancellationToken) -> Result<(), String> {
        let small = async {
            let mut files = Vec::new();
            while !over.is_cancelled() {
                let (begun, text) = (Instant::now(), format!("small{}", files.len()));
                let ino = self.write(dir, &text, SMALL).await.map_err(|e| format!("{text}: {e:?}"))?;
                if begun.elapsed() > patience {
                    return Err(format!("without the store, {text} took {:?}", begun.elapsed()));
                }
                files.push((text, ino));
                pause_ms(PAUSE_MS).await;
            }
            Ok(files)
        };
        let (large, small) = tokio::join!(biased; self.write(dir, "large", LARGE), small);
        self.take(dir, "large", large.map_err(|e| format!("the large file: {e:?}"))?, LARGE).await?;
        for (text, ino) in small? {
            self.take(dir, &text, ino, SMALL).await?;
        }
        Ok(())
    }
}
