//! Requests that a metanode signs.

use super::common::{list, text};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult,
    signing::{PAIRS_MAX, SignRequest, StoreMethod, StoreRequest},
};

pub(super) fn sign(asked: &SignRequest) -> pb::Sign {
    let pairs =
        |pairs: &[(String, String)]| pairs.iter().cloned().map(|(name, text)| pb::NamedText { name, text }).collect();
    pb::Sign {
        source: asked.source.clone(),
        place: asked.place.clone(),
        was_refused: asked.was_refused,
        method: asked.request.method as u32,
        key: asked.request.key.clone(),
        query: pairs(&asked.request.query),
        headers: pairs(&asked.request.headers),
    }
}

pub(super) fn from_sign(s: pb::Sign) -> FsResult<SignRequest> {
    let pairs = |pairs| list(pairs, PAIRS_MAX, |pair: pb::NamedText| Ok((text(pair.name)?, text(pair.text)?)));
    let method = *StoreMethod::ALL.get(s.method as usize).ok_or(FsError::UpgradeNeeded)?;
    let request = StoreRequest { method, key: text(s.key)?, query: pairs(s.query)?, headers: pairs(s.headers)? };
    Ok(SignRequest { source: text(s.source)?, place: text(s.place)?, was_refused: s.was_refused, request })
}
