//! Images: the state of a partition in the object store, as part of a restore point (`docs/design/backup.md`).

mod pipe;
mod point;

pub use point::LoadedPoint;

use crate::replica::{
    blob::{BlobStore, Medium},
    capture::{Capture, LoadedImage},
};
use fusefs_data_path::{ObjectStore, object::PutMode};
use fusefs_meta_state::Partition;
use fusefs_points::images as objects;
use fusefs_types::{
    Cause, Failure, FamilyId, StoreId,
    backup::{ChainId, ImageRequest, PartitionImage},
};
use futures::stream::{self, StreamExt};
use pipe::{PayloadReader, PayloadWriter};
use tokio::sync::mpsc::Receiver;

/// Parts of a chain. Loading an image takes a request for each.
const PARTS_MAX: u32 = 256;
/// A chain may grow to twice the state, or to this size.
const CHAIN_BYTES_MIN: u64 = 1 << 20;
/// Objects that are read at a time.
const READS: usize = 8;
/// Segment size of inline bytes that are only checked.
const SEGMENT_BYTES: u64 = 16 << 20;

/// Runs blocking work beside the runtime; `inline`: on it, so that a simulation replays.
async fn aside<T: Send + 'static>(inline: bool, work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    if inline { Ok(work()) } else { tokio::task::spawn_blocking(work).await.map_err(|e| e.to_string()) }
}

/// Uploads a captured state: as changes to the previous image where that pays, or else whole. `nonce` is random.
pub(crate) async fn upload(
    store: &dyn ObjectStore,
    request: &ImageRequest,
    capture: Capture,
    (nonce, inline): (u64, bool),
) -> Result<PartitionImage, Failure> {
    let previous =
        request.previous.filter(|previous| previous.parts < PARTS_MAX && capture.has_executed_since(previous));
    let (capture, previous) = aside(inline, move || {
        let pays = |previous: &PartitionImage| {
            let (changed, whole) = capture.bytes(previous.index);
            previous.bytes.saturating_add(changed) <= whole.saturating_mul(2).max(CHAIN_BYTES_MIN)
        };
        let previous = previous.filter(pays);
        (capture, previous)
    })
    .await?;
    let new = ChainId { generation: request.generation, point: request.point, nonce };
    let before = previous.unwrap_or(PartitionImage { chain: new, ..PartitionImage::default() });
    let image = PartitionImage { chain: before.chain, part: nonce.max(1), parts: before.parts + 1, ..capture.image() };
    let (to, payloads) = pipe::channel(inline);
    let write = aside(inline, move || {
        let mut out = PayloadWriter::new(to);
        capture.write(previous.map(|previous| previous.index), &mut out).and_then(|()| out.finish())
    });
    let part = objects::part_key(&image.chain.dir(request.at.family), image.part, before.part);
    let (written, stored) = tokio::join!(write, put_all((store, request.at.store.id), &part, payloads));
    let bytes = before.bytes.saturating_add(stored?);
    written?.map_err(|error| format!("cannot read the partition's state: {error}"))?;
    Ok(PartitionImage { bytes, ..image })
}

/// Stores the objects of a part, and returns their bytes.
async fn put_all(
    (store, id): (&dyn ObjectStore, StoreId),
    part: &str,
    mut payloads: Receiver<(Vec<u8>, bool)>,
) -> Result<u64, Failure> {
    let (mut n, mut bytes) = (0, 0);
    while let Some((payload, is_last)) = payloads.recv().await {
        let key = format!("{part}.{n}");
        (n, bytes) = (n + 1, bytes + payload.len() as u64);
        let put = store.put(&key, objects::seal(&key, payload, is_last), PutMode::Any).await;
        put.map_err(|error| error.of(id).within(format!("cannot write the image {key}")))?;
    }
    Ok(bytes)
}

/// An error of this metanode's disk.
pub(crate) fn disk_failure(error: &std::io::Error) -> Failure {
    Failure {
        text: error.to_string(),
        cause: (error.kind() == std::io::ErrorKind::StorageFull).then_some(Cause::DiskFull),
    }
}

/// Loads an image. Its inline bytes go into `blobs`. An error names the object at fault.
pub(crate) async fn load(
    store: &dyn ObjectStore,
    (family, image): (FamilyId, PartitionImage),
    blobs: BlobStore,
    inline: bool,
) -> Result<LoadedImage, Failure> {
    let objects = objects::list(store, family, &image).await?;
    let (to, payloads) = pipe::channel(inline);
    let download = async move {
        let read = |object: objects::ImageObject| async move { (object.key(), object.read(store).await) };
        let mut all = stream::iter(objects).map(read).buffered(READS);
        while let Some((key, payload)) = all.next().await {
            if to.send((key, payload?)).await.is_err() {
                break; // the parser has failed
            }
        }
        Ok::<(), Failure>(())
    };
    let parse = aside(inline, move || {
        let mut from = PayloadReader::new(payloads);
        LoadedImage::read(&mut from, blobs, &image).map_err(|error| match error.kind() {
            std::io::ErrorKind::Unsupported => format!("the image {} needs a newer fusefs", from.key).into(),
            _ => disk_failure(&error).within(format!("the image {} cannot be loaded", from.key)),
        })
    });
    let (downloaded, parsed) = if inline { (download.await, parse.await) } else { tokio::join!(download, parse) };
    downloaded.and(parsed?)
}

/// Loads the image of a partition, with all checksums, and returns its state. `store` is opened at its prefix.
///
/// # Errors
/// A sentence that names the object at fault.
pub async fn read_image(store: &dyn ObjectStore, family: FamilyId, image: PartitionImage) -> Result<Partition, String> {
    let blobs = BlobStore::open(Medium::Memory, SEGMENT_BYTES).map_err(|e| e.to_string())?;
    load(store, (family, image), blobs, false).await.map(LoadedImage::into_partition).map_err(|why| why.text)
}
