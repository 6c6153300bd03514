//! Shows each 4 MiB window of an external object as an object of its own, so caches and read-ahead need not know them.

use super::losses::LossReport;
use crate::{
    layout::FRAME,
    memory::Room,
    metadata::ExtentMap,
    object::{StoreError, source::ExternalError, sources::Sources},
    settings::DataSettings,
};
use bytes::Bytes;
use fusefs_types::{
    Extent, FsError, FsResult, Incarnation, ObjectId, SessionId, Source,
    external::{ExternalId, ExternalObject},
    limits,
    problems::Problems,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use tokio::{runtime::Handle, sync::SemaphorePermit};

const WINDOW: u64 = limits::OBJECT_BYTES_MAX as u64;
/// No session has so many client processes.
const MARK: Incarnation = Incarnation(u32::MAX);
/// Windows in one extent map, which ends behind them.
const WINDOWS_MAX: usize = 256;
/// Objects whose keys are remembered. A read of another one fetches its extent map again.
const RECORDS_MAX: usize = 8192;
/// Key of the fault that reads wait for a source. It outlasts the pause between two attempts.
const WAITS: (&str, Duration) = ("source", Duration::from_secs(90));
/// Key of the fault that a read has failed.
const LOST: (&str, Duration) = ("source-lost", Duration::from_secs(600));

pub(super) fn is_window(id: ObjectId) -> bool {
    id.incarnation == MARK && !id.is_pack()
}

pub(super) fn is_external(extent: &Extent) -> bool {
    matches!(extent.source, Source::External { .. })
}

/// Why frames of a window cannot be had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WindowError {
    /// Its record was evicted.
    Forgotten,
    Failed(Arc<ExternalObject>, ExternalError),
}

/// The external objects that a mount reads.
pub(crate) struct Externals {
    sources: Option<Arc<Sources>>,
    records: Mutex<LruCache<ExternalId, Arc<ExternalObject>>>,
    /// A source that hangs leaves a quarter of the memory and of the requests to the store.
    share: Room,
    least_bytes: u64,
    /// Reads that need a source wait here, and leave the reader's room to the others.
    pub(super) waiting: Room,
    problems: Option<Problems>,
    waits: LossReport,
    losses: LossReport,
}

impl Externals {
    pub(super) fn new(settings: &DataSettings) -> Externals {
        Externals {
            sources: settings.sources.clone(),
            records: Mutex::new(LruCache::unbounded()),
            share: Room::new(settings.bodies_bytes / 4 * 3),
            least_bytes: settings.bodies_bytes / settings.fetches_max.max(1) as u64,
            waiting: Room::new(settings.reads_bytes / 2),
            problems: settings.problems.clone(),
            waits: LossReport::default(),
            losses: LossReport::default(),
        }
    }

    /// Replaces the external extents of a map by windows. Errors: Corrupt, if one comes without its record.
    pub(super) fn present(&self, mut map: ExtentMap) -> FsResult<ExtentMap> {
        if !map.extents.iter().any(is_external) {
            return Ok(map);
        }
        let (mut carried, mut windows): (BTreeMap<u32, Bytes>, usize) = (map.inline.drain(..).collect(), 0);
        for (i, extent) in (0..).zip(std::mem::take(&mut map.extents)) {
            let Source::External { id, skip } = extent.source else {
                map.inline.extend(carried.remove(&i).map(|bytes| (map.extents.len() as u32, bytes)));
                map.extents.push(extent);
                continue;
            };
            self.remember(id, &carried.remove(&i).unwrap_or_default())?;
            let mut offset = extent.offset;
            while offset < extent.end() {
                if windows == WINDOWS_MAX {
                    return Ok(ExtentMap { end: offset, ..map });
                }
                let at = skip + (offset - extent.offset);
                let id = ObjectId { session: SessionId(id.0), incarnation: MARK, counter: at / WINDOW };
                let source = Source::Object { id, home: map.attr.ino, skip: at % WINDOW };
                let len = (extent.end() - offset).min(WINDOW - at % WINDOW);
                map.extents.push(Extent { offset, len, source, ..extent });
                (offset, windows) = (offset + len, windows + 1);
            }
        }
        Ok(map)
    }

    fn remember(&self, id: ExternalId, record: &[u8]) -> FsResult<()> {
        let object = ExternalObject::decode(record).ok().filter(|object| object.id() == id).ok_or(FsError::Corrupt)?;
        let mut records = self.records.lock();
        records.put(id, Arc::new(object));
        if records.len() > RECORDS_MAX {
            records.pop_lru();
        }
        Ok(())
    }

    /// The turn of a request that needs so much memory, if it is for a window.
    pub(super) async fn turn(&self, id: ObjectId, bytes: u64) -> Option<SemaphorePermit<'_>> {
        if is_window(id) { self.share.take(bytes.max(self.least_bytes)).await } else { None }
    }

    /// Plain frames of a window; fewer where the object ends.
    pub(super) async fn frames(&self, id: ObjectId, run: &Range<u32>) -> Result<Vec<Bytes>, WindowError> {
        let object = self.records.lock().get(&ExternalId(id.session.0)).cloned().ok_or(WindowError::Forgotten)?;
        let at = |frame: u32| (id.counter * WINDOW).saturating_add(WINDOW.min(u64::from(frame) * FRAME));
        let read = match &self.sources {
            Some(sources) => sources.read(&object, at(run.start)..at(run.end)).await,
            None => Err(StoreError::Config("this process has no access to sources".into()).into()),
        };
        match (&read, &self.problems) {
            (Err(error), Some(problems)) if error.is_transient() => {
                self.waits.show(problems, &Handle::current(), WAITS, format!("reads wait for {object}: {error}"));
            }
            (_, Some(problems)) => problems.clear(WAITS.0, ""),
            (_, None) => {}
        }
        read.map(|body| body.parts().to_vec()).map_err(|error| WindowError::Failed(object, error))
    }

    /// Reports a read that fails with EIO.
    pub(super) fn report(&self, runtime: &Handle, object: &ExternalObject, error: &ExternalError) {
        let text = format!("cannot read {object}: {error}");
        tracing::error!("{text}");
        if let Some(problems) = &self.problems {
            self.losses.show(problems, runtime, LOST, text);
        }
    }
}
