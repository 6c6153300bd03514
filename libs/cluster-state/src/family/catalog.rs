//! What the masters write into the object store (docs/reference/FORMATS.md): catalogs, and the pages of ledgers. Each
//! is a magic number, a version byte, a packed value and the CRC32C of all that.

use super::{Branch, Family};
use crate::codec::{self, Pack, pack_struct};
use fusefs_types::{
    FamilyId, ObjectId, StoreId,
    backup::{ChainId, ObjectLife},
    cluster::META_DIR,
};
use std::fmt;

const CATALOG: &[u8; 4] = b"FFCT";
const LEDGER: &[u8; 4] = b"FFLG";
const VERSION: u8 = 1;
/// Of a catalog that ends with the sources of its family.
const WITH_SOURCES: u8 = 2;
/// Largest catalog that is read.
pub const BYTES_MAX: usize = 128 << 20;

pack_struct!(ObjectId { session, incarnation, counter });
pack_struct!(ObjectLife { id, birth, death, size });

/// Why a catalog or a page of a ledger cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogError {
    /// It is truncated, or its bytes have changed.
    Damaged,
    /// It has this format version, which this binary does not know.
    Newer(u8),
}

impl fmt::Display for CatalogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CatalogError::Damaged => write!(f, "is damaged or incomplete"),
            CatalogError::Newer(version) => write!(f, "has format version {version}, which needs a newer fusefs"),
        }
    }
}

/// Name of a catalog. Of one family, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatalogName {
    /// [`Family::id`].
    pub family: FamilyId,
    /// [`Family::generation`].
    pub generation: u64,
    /// [`Family::sequence`].
    pub sequence: u64,
}

impl CatalogName {
    /// Key prefix of the catalogs of one family, or of all.
    pub fn prefix(family: Option<FamilyId>) -> String {
        format!("{META_DIR}/catalogs/{}", family.map(|family| format!("{family}-")).unwrap_or_default())
    }

    /// Its key.
    pub fn key(&self) -> String {
        format!("{}{}-{}", CatalogName::prefix(Some(self.family)), self.generation, self.sequence)
    }

    /// Inverse of [`CatalogName::key`].
    pub fn parse(key: &str) -> Option<CatalogName> {
        let (family, rest) = key.strip_prefix(&CatalogName::prefix(None))?.split_once('-')?;
        let (generation, sequence) = rest.split_once('-')?;
        let (generation, sequence) = (generation.parse().ok()?, sequence.parse().ok()?);
        Some(CatalogName { family: family.parse().ok()?, generation, sequence }).filter(|name| name.key() == key)
    }
}

fn seal(magic: &[u8; 4], version: u8, value: &impl Pack) -> Vec<u8> {
    let mut out = [&magic[..], &[version]].concat();
    value.put(&mut out);
    crc32c::crc32c(&out).put(&mut out);
    out
}

fn unseal<T: Pack>(magic: &[u8; 4], known: u8, bytes: &[u8]) -> Result<T, CatalogError> {
    let (body, crc) = bytes.split_last_chunk::<4>().ok_or(CatalogError::Damaged)?;
    let body = body.strip_prefix(magic).filter(|_| crc32c::crc32c(body) == u32::from_le_bytes(*crc));
    match body.and_then(<[u8]>::split_first) {
        Some((&version, packed)) if version == known => codec::unpack(packed).map_err(|_| CatalogError::Damaged),
        Some((&version, _)) if version > known => Err(CatalogError::Newer(version)),
        _ => Err(CatalogError::Damaged),
    }
}

/// Key of a page of a ledger.
pub fn page_key(family: FamilyId, chain: ChainId, position: usize, page: u32) -> String {
    format!("{}ledger-{position}.{page}", chain.dir(family))
}

/// A page of a ledger.
pub fn encode_page(objects: Vec<ObjectLife>) -> Vec<u8> {
    seal(LEDGER, VERSION, &objects)
}

/// Reads what [`encode_page`] wrote.
pub fn decode_page(bytes: &[u8]) -> Result<Vec<ObjectLife>, CatalogError> {
    unseal(LEDGER, VERSION, bytes)
}

impl Family {
    /// Name of the catalog that this state has.
    pub fn catalog_name(&self) -> CatalogName {
        CatalogName { family: self.id, generation: self.generation, sequence: self.sequence }
    }

    /// The catalog. It leaves out all that changes without the sequence, so one name always gets the same bytes.
    pub fn encode_catalog(&self) -> Vec<u8> {
        let mut family = Family { store: StoreId(0), published: self.sequence, ..self.clone() };
        for branch in family.branches.values_mut() {
            branch.points.retain(|_, point| point.dropped_in.is_none());
            branch.wanted.clear();
            (branch.open, branch.seed, branch.awaits) = (None, None, None);
            if let Some(ledger) = &mut branch.ledger {
                (ledger.reaped, ledger.held_bytes) = (Vec::new(), 0);
            }
        }
        let is_restorable = |b: &Branch| !b.points.is_empty() || b.ledger.is_some() || (b.base.is_some() && !b.deleted);
        family.branches.retain(|_, branch| is_restorable(branch));
        let points = || family.branches.values().flat_map(|branch| &branch.points);
        let clock_ms = points().map(|(_, point)| point.made_ms).max().unwrap_or(0);
        let next_point = points().map(|(number, _)| number.saturating_add(1)).max().unwrap_or(1);
        let family = Family { clock_ms, next_point, ..family };
        match self.sources.is_empty() {
            true => seal(CATALOG, VERSION, &family),
            false => seal(CATALOG, WITH_SOURCES, &(family, self.sources.clone())),
        }
    }

    /// Reads what [`Family::encode_catalog`] wrote.
    pub fn decode_catalog(bytes: &[u8]) -> Result<Family, CatalogError> {
        let family: Family = match unseal(CATALOG, VERSION, bytes) {
            Err(CatalogError::Newer(_)) => {
                unseal(CATALOG, WITH_SOURCES, bytes).map(|(family, sources)| Family { sources, ..family })?
            }
            plain => plain?,
        };
        let counters = [family.generation, family.sequence, family.next_point, family.next_branch];
        let mut points = family.branches.values().flat_map(|branch| branch.points.values());
        let is_sound = counters.iter().all(|n| *n < 1 << 62)
            && family.branches.values().filter_map(|branch| branch.base).all(|base| family.point(base).is_some())
            && points.all(|point| point.images.len() == point.ranges.len() && point.generation < 1 << 62);
        if is_sound { Ok(family) } else { Err(CatalogError::Damaged) }
    }
}
