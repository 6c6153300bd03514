//! Copies the external data of queued files into packs (`docs/design/import.md`).

use super::{context::ReplicaContext, packs::store_pack};
use async_trait::async_trait;
use fusefs_data_path::{ExternalError, Sources, object::sources::access_in};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_meta_state::{Partition, ops::copy_queue::Uncopied};
use fusefs_types::{
    Extent, FsResult, Hlc, Ino, Source,
    cluster::MasterCall,
    external::{ExternalId, ExternalObject},
    limits,
    txn::{Internal, PackedExtent},
};
use futures::{StreamExt, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

const PACK_BYTES: u64 = limits::OBJECT_BYTES_MAX as u64;
/// Requests to sources at a time. Together they fetch one pack at most.
const READS_AT_ONCE: usize = 32;
/// While a pack waits for its turn or its data, its source is probed this often.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// See the module.
pub(super) struct CopiesJob<'a> {
    cx: ReplicaContext<'a>,
    /// Where the walk over the queue goes on.
    from: Ino,
    sources: Option<Arc<Sources>>,
}

impl<'a> CopiesJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, from: Ino(0), sources: None }
    }

    fn sources(&mut self) -> Arc<Sources> {
        let (outside, volume) = (self.cx.outside().clone(), self.cx.replica.volume);
        let ask = move |name| {
            let outside = outside.clone();
            async move { access_in(outside.master(MasterCall::SourceAccess(volume, name)).await) }
        };
        self.sources.get_or_insert_with(|| Sources::new(ask)).clone()
    }
}

#[async_trait]
impl BackgroundJob for CopiesJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let (cx, old) = (self.cx, self.cx.old());
        let look = |p: &Partition| (p.due_copies(self.from, old), p.due_copies(self.from, None).0, p.last());
        let ((due, next), asked, begun) = cx.replica.group.read(|m| m.partition().map(look))?;
        self.from = next.unwrap_or(Ino(0));
        if due.is_empty() {
            return Ok(());
        }
        let mut pass = CopyPass {
            cx,
            sources: self.sources(),
            asked,
            windows: Vec::new(),
            lost: BTreeSet::new(),
            available: BTreeMap::new(),
            failure: None,
        };
        for ino in &due {
            pass.file(*ino).await?;
        }
        pass.flush().await?;
        let mut inos = Vec::new();
        for ino in due {
            // A window that was written to meanwhile has not moved.
            if pass.next(ino, 0).await?.is_none() {
                inos.push(ino);
            }
        }
        if !inos.is_empty() {
            cx.replica.internal(Internal::CopiesEnded { inos, begun }, Hlc(0)).await?;
            cx.replica.slow_wake.notify_one();
        }
        let Some((object, error)) = pass.failure else { return Ok(()) };
        let remedy = if error.is_loss() {
            "; put it back, or give it up: fusefs import SOURCE/KEY VOLUME --copy-only"
        } else {
            ""
        };
        Err(format!("cannot copy {object}: {error}{remedy}").into())
    }
}

/// One pass over some files.
struct CopyPass<'a> {
    cx: ReplicaContext<'a>,
    sources: Arc<Sources>,
    /// Files for which an operator waits.
    asked: Vec<Ino>,
    /// Of the next pack. They have one source.
    windows: Vec<(PackedExtent, ExternalObject)>,
    /// Objects that their source no longer has. Asked files leave the queue; edited ones wait for their return.
    lost: BTreeSet<ExternalId>,
    /// Whether each source responds. One that does not gets none of the node's turns, which other sources need.
    available: BTreeMap<String, bool>,
    /// The last object that is to be tried again, and why.
    failure: Option<(ExternalObject, ExternalError)>,
}

impl CopyPass<'_> {
    /// The first data of a file from `offset` on that is left to copy.
    async fn next(&self, ino: Ino, mut offset: u64) -> FsResult<Option<(Extent, ExternalObject)>> {
        loop {
            offset = match self.cx.replica.group.read(|m| m.partition().map(|p| p.uncopied(ino, offset)))? {
                Uncopied::Data(extent, object) if self.lost.contains(&object.id()) && self.asked.contains(&ino) => {
                    extent.end()
                }
                Uncopied::Data(extent, object) => return Ok(Some((extent, object))),
                Uncopied::Beyond(offset) => offset,
                Uncopied::Nothing => return Ok(None),
            };
            tokio::task::yield_now().await;
        }
    }

    async fn file(&mut self, ino: Ino) -> JobResult {
        let mut offset = 0;
        while let Some((rest, object)) = self.next(ino, offset).await? {
            let extent = Extent { len: rest.len.min(PACK_BYTES), ..rest };
            let bytes: u64 = self.windows.iter().map(|(x, _)| x.extent.len).sum();
            let has_other_source = self.windows.first().is_some_and(|(_, first)| first.source != object.source);
            if has_other_source || bytes + extent.len > PACK_BYTES || self.windows.len() == limits::PACK_EXTENTS_MAX {
                self.flush().await?;
            }
            let has_failed = self.failure.as_ref().is_some_and(|(failed, _)| *failed == object);
            if has_failed || !self.is_available(&object).await {
                break;
            }
            self.windows.push((PackedExtent { ino, extent }, object));
            offset = extent.end();
        }
        Ok(())
    }

    /// Probes the source of an object, once in each pass.
    async fn is_available(&mut self, object: &ExternalObject) -> bool {
        if !self.available.contains_key(&object.source) {
            self.available.insert(object.source.clone(), true);
            if let Err(error) = self.sources.probe(object).await {
                self.fail(object.clone(), error);
            }
        }
        self.available.get(&object.source) == Some(&true)
    }

    fn fail(&mut self, object: ExternalObject, error: ExternalError) {
        if error.is_transient() {
            self.available.insert(object.source.clone(), false);
        }
        self.failure = Some((object, error));
    }

    /// Stores the next pack. It is given up if its source stops responding, since reads outwait much longer silences.
    async fn flush(&mut self) -> JobResult {
        let Some(first) = self.windows.first().map(|(_, object)| object.clone()) else { return Ok(()) };
        let (cx, sources, windows) = (self.cx, self.sources.clone(), std::mem::take(&mut self.windows));
        let fetch = async {
            let turn = cx.packing().copying.acquire().await;
            cx.store().check_marker().await?;
            self.fetch(windows).await.map(|pack| (turn, pack))
        };
        let fetched = tokio::select! {
            biased;
            fetched = fetch => Ok(fetched?),
            error = outage(&sources, &first) => Err(error),
        };
        match fetched {
            Ok((_turn, (extents, plain))) => store_pack(&cx, extents, plain).await,
            Err(error) => {
                self.fail(first, error);
                Ok(())
            }
        }
    }

    /// The windows that can be read, and their bytes.
    async fn fetch(
        &mut self,
        windows: Vec<(PackedExtent, ExternalObject)>,
    ) -> JobResult<(Vec<PackedExtent>, Vec<Vec<u8>>)> {
        let sources = &self.sources.clone();
        let fetch = |(x, object): (PackedExtent, ExternalObject)| async move {
            let skip = if let Source::External { skip, .. } = x.extent.source { skip } else { object.size };
            (x, sources.read(&object, skip..skip + x.extent.len).await, object)
        };
        let (mut extents, mut plain) = (Vec::new(), Vec::new());
        let mut reads = stream::iter(windows).map(fetch).buffered(READS_AT_ONCE);
        while let Some((x, read, object)) = reads.next().await {
            match read {
                Ok(body) if body.len() == x.extent.len => {
                    extents.push(x);
                    plain.push(body.parts().concat());
                }
                Ok(_) => return Err(format!("inode {} has an extent beyond the end of {object}", x.ino).into()),
                Err(error) if error.is_loss() && self.asked.contains(&x.ino) => {
                    tracing::error!(ino = %x.ino, "cannot copy {object}: {error}");
                    self.lost.insert(object.id());
                }
                Err(error) => self.fail(object, error),
            }
        }
        Ok((extents, plain))
    }
}

/// Returns when the source of an object has stopped responding.
async fn outage(sources: &Sources, object: &ExternalObject) -> ExternalError {
    loop {
        sleep_until(Instant::now() + PROBE_EVERY).await;
        if let Err(error) = sources.probe(object).await {
            return error;
        }
    }
}
