//! Requests that a metanode signs.

use super::common::{list, text};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, StoreFault,
    signing::{PAIRS_MAX, RelayOutcome, RelayedUpload, SignRequest, StoreMethod, StoreRequest},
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
        upload: asked.upload.clone().map(|RelayedUpload { body, if_absent }| pb::RelayedUpload { body, if_absent }),
    }
}

pub(super) fn from_sign(s: pb::Sign) -> FsResult<SignRequest> {
    let pairs = |pairs| list(pairs, PAIRS_MAX, |pair: pb::NamedText| Ok((text(pair.name)?, text(pair.text)?)));
    let method = *StoreMethod::ALL.get(s.method as usize).ok_or(FsError::UpgradeNeeded)?;
    let request = StoreRequest { method, key: text(s.key)?, query: pairs(s.query)?, headers: pairs(s.headers)? };
    let upload = s.upload.map(|pb::RelayedUpload { body, if_absent }| RelayedUpload { body, if_absent });
    Ok(SignRequest { source: text(s.source)?, place: text(s.place)?, was_refused: s.was_refused, request, upload })
}

pub(super) fn relayed(outcome: &RelayOutcome) -> pb::RelayOutcome {
    let (fault, text) = outcome.failure.clone().map(|(fault, text)| (fault as u32, text)).unwrap_or_default();
    pb::RelayOutcome { fault, text, was_repeated: outcome.was_repeated }
}

pub(super) fn from_relayed(o: pb::RelayOutcome) -> RelayOutcome {
    let failure = (o.fault != 0).then(|| (StoreFault::from_code(o.fault), o.text));
    RelayOutcome { failure, was_repeated: o.was_repeated }
}
