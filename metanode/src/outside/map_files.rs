//! Partition maps on this node's disk: after a restart without masters, transactions still find the other partitions.
//! One file per volume with a replica here, `maps/<volume>` in the data directory; see docs/reference/FORMATS.md.

use crate::identity::replace;
use bytes::Bytes;
use fusefs_proto::{convert::master as convert, master::v1 as pb};
use fusefs_types::{VolumeId, cluster::VolumeMap, limits};
use prost::Message;
use std::{collections::BTreeMap, io, path::Path, sync::Arc};

const MAGIC: &[u8; 8] = b"FUSEFSM1";
/// Magic and CRC32C of what follows.
const HEADER: usize = 12;

/// What is on the disk, by volume: checksum of the map, None = nothing of use.
pub(crate) type Written = BTreeMap<VolumeId, Option<u32>>;

/// A map as it is kept: without the leaders, which change all the time.
fn encode(map: &VolumeMap) -> (u32, Vec<u8>) {
    let mut map = map.clone();
    map.partitions.iter_mut().for_each(|p| p.leader = None);
    let body = convert::volume_map(&map).encode_to_vec();
    let sum = crc32c::crc32c(&body);
    (sum, [&MAGIC[..], &sum.to_le_bytes(), &body].concat())
}

fn decode(bytes: &[u8]) -> Option<(u32, VolumeMap)> {
    let (header, body) = bytes.split_at_checked(HEADER)?;
    let sum = u32::from_le_bytes(header.strip_prefix(MAGIC)?.try_into().ok()?);
    if crc32c::crc32c(body) != sum {
        return None;
    }
    let map = pb::VolumeMap::decode(Bytes::copy_from_slice(body)).ok()?;
    Some((sum, convert::from_volume_map(map).ok()?))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    if path.metadata()?.len() > limits::GRPC_MESSAGE_BYTES_MAX as u64 {
        return Err(io::Error::other("it is too large"));
    }
    std::fs::read(path)
}

/// All maps of a directory. A damaged one counts as none: the masters have it.
pub(crate) fn load(dir: &Path) -> (Vec<VolumeMap>, Written) {
    let (mut maps, mut written) = (Vec::new(), Written::new());
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Some(volume) = entry.file_name().to_str().and_then(|name| name.parse().ok()).map(VolumeId) else {
            if path.extension().is_some_and(|e| e == "new") {
                let _ = std::fs::remove_file(path); // half written when the process ended
            }
            continue;
        };
        let (sum, why) = match read(&path).map(|bytes| decode(&bytes)) {
            Ok(Some((sum, map))) if map.volume == volume => {
                maps.push(map);
                (Some(sum), None)
            }
            Ok(_) => (None, Some("it is damaged or of another version".to_owned())),
            Err(e) => (None, Some(e.to_string())),
        };
        if let Some(why) = why {
            tracing::warn!(path = %path.display(), why,
                "a kept partition map is of no use; the masters will be asked for it");
        }
        written.insert(volume, sum);
    }
    (maps, written)
}

/// Makes the directory hold these maps and no others. What fails is tried again next time.
pub(crate) fn store(dir: &Path, maps: &[Arc<VolumeMap>], written: &mut Written) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let gone: Vec<VolumeId> = written.keys().filter(|v| maps.iter().all(|m| m.volume != **v)).copied().collect();
    for volume in gone {
        match std::fs::remove_file(dir.join(volume.to_string())) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => written.remove(&volume),
        };
    }
    for map in maps {
        let (sum, bytes) = encode(map);
        if written.get(&map.volume) != Some(&Some(sum)) {
            written.insert(map.volume, None); // until it is known to be there
            replace(dir, &map.volume.to_string(), &bytes)?;
            written.insert(map.volume, Some(sum));
        }
    }
    Ok(())
}
