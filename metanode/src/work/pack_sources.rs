//! Reads the bytes that go into a pack, from the blob store and from other objects.

use super::context::ReplicaContext;
use crate::replica::blob::BlobRead;
use bytes::Bytes;
use fusefs_data_path::{StoreError, layout};
use fusefs_jobs::JobResult;
use fusefs_types::{Extent, ObjectId, Source, txn::PackedExtent};
use futures::{StreamExt, stream};
use std::{collections::BTreeMap, ops::Range};

/// Objects that are read at a time, each with one request of up to 4 MiB.
const OBJECTS_AT_ONCE: usize = 4;

/// What a pack needs of one object.
#[derive(Debug, PartialEq, Eq)]
struct ObjectUse {
    frames: Range<u32>,
    /// For each extent in it: its position in the pack, and its first byte in the object.
    extents: Vec<(usize, u64)>,
}

fn objects_of(extents: &[PackedExtent]) -> BTreeMap<ObjectId, ObjectUse> {
    let mut objects = BTreeMap::new();
    for (i, x) in extents.iter().enumerate() {
        let Source::Object { id, skip, .. } = x.extent.source else { continue };
        let frames = layout::frames_of(skip, x.extent.len);
        let used = objects.entry(id).or_insert_with(|| ObjectUse { frames: frames.clone(), extents: Vec::new() });
        used.frames = used.frames.start.min(frames.start)..used.frames.end.max(frames.end);
        used.extents.push((i, skip));
    }
    objects
}

/// The bytes of extents. Those that have changed since, or cannot be read, are left out.
pub(super) async fn read_extents(
    cx: &ReplicaContext<'_>,
    extents: &[PackedExtent],
) -> JobResult<(Vec<PackedExtent>, Vec<Vec<u8>>)> {
    let blobs: Vec<(usize, BlobRead)> = cx
        .replica
        .group
        .read(|m| extents.iter().enumerate().filter_map(|(i, x)| Some((i, m.inline_read(&x.extent)?))).collect());
    let mut plain = vec![None; extents.len()];
    for (i, loaded) in cx.aside(move || BlobRead::load_all(blobs)).await? {
        plain[i] = loaded.ok();
    }
    let fetch = |(id, used): (ObjectId, ObjectUse)| async move {
        read_frames(cx, id, used.frames.clone()).await.map(|frames| (used, frames))
    };
    let mut fetched = stream::iter(objects_of(extents)).map(fetch).buffered(OBJECTS_AT_ONCE);
    while let Some((used, frames)) = fetched.next().await.transpose()? {
        let from = u64::from(used.frames.start) * layout::FRAME;
        for (i, skip) in used.extents {
            plain[i] = cut(&frames, skip - from, &extents[i].extent);
        }
    }
    let read = extents.iter().zip(plain).filter_map(|(x, bytes)| Some((*x, bytes?)));
    Ok(read.filter(|(x, bytes)| bytes.len() as u64 == x.extent.len).unzip())
}

/// These frames of an object, verified; none if it is damaged or gone: it may have died by now, and `fusefs fsck`
/// names those that files use.
async fn read_frames(cx: &ReplicaContext<'_>, id: ObjectId, run: Range<u32>) -> JobResult<Vec<Bytes>> {
    let store = cx.store().open().await?;
    match store.get(&id.key(), Some(layout::byte_range(&run))).await {
        Ok(body) => Ok(layout::decode_frames(&id, &run, &body).unwrap_or_default()),
        Err(StoreError::NotFound | StoreError::Damaged) => Ok(Vec::new()),
        Err(error) => Err(error.of(cx.store().id()).within(format!("cannot read object {}", id.key())).into()),
    }
}

/// The bytes of an extent that begins at plain byte `skip` of these frames; fewer if they end before.
fn cut(frames: &[Bytes], skip: u64, extent: &Extent) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(extent.len as usize);
    let mut at = skip;
    while (bytes.len() as u64) < extent.len {
        let frame = frames.get((at / layout::FRAME) as usize)?;
        let rest = frame.get((at % layout::FRAME) as usize..)?;
        let n = rest.len().min((extent.len - bytes.len() as u64) as usize);
        if n == 0 {
            return None;
        }
        bytes.extend_from_slice(&rest[..n]);
        at += n as u64;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Incarnation, Ino, SessionId};

    #[test]
    fn each_object_is_fetched_once_as_far_as_it_is_needed() {
        let id = |counter| ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter };
        let of = |counter, skip: u64, len| {
            let source = Source::Object { id: id(counter), home: Ino::ROOT, skip };
            PackedExtent { ino: Ino::ROOT, extent: Extent { offset: 0, len, codec: 0, source } }
        };
        let (late, early) = (5 * layout::FRAME - 1, 3 * layout::FRAME);
        let objects = objects_of(&[of(1, late, 2), of(2, 0, 1), of(1, early, 10)]);
        assert_eq!(objects[&id(1)], ObjectUse { frames: 3..6, extents: vec![(0, late), (2, early)] });
        assert_eq!(objects[&id(2)], ObjectUse { frames: 0..1, extents: vec![(1, 0)] });
    }

    #[test]
    fn extents_are_cut_across_frames_and_never_short() {
        let plain: Vec<u8> = (0..2 * layout::FRAME as usize + 100).map(|i| (i / 7) as u8).collect();
        let frames: Vec<Bytes> = plain.chunks(layout::FRAME as usize).map(Bytes::copy_from_slice).collect();
        let part = |skip: u64, len: u64| cut(&frames, skip, &Extent { offset: 9, len, codec: 0, source: Source::Zero });
        for (skip, len) in [(0, 1), (layout::FRAME - 3, 10), (5, 2 * layout::FRAME + 95), (2 * layout::FRAME, 100)] {
            assert_eq!(part(skip, len).as_deref(), plain.get(skip as usize..(skip + len) as usize));
        }
        assert_eq!((part(2 * layout::FRAME, 101), part(4 * layout::FRAME, 1)), (None, None));
    }
}
