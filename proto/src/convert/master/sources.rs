//! Sources of imported files.

use crate::{
    convert::common::{from_store_record, need, store_record, text},
    master::v1::{self as pb, source_call::Call},
};
use fusefs_types::{
    FamilyId, FsError, FsResult, VolumeId,
    cluster::{SourceCall, SourceRecord, SourceStatus, StoreSts},
};

fn record(x: &SourceRecord) -> pb::SourceRecord {
    let sts = x.sts.clone().map(|StoreSts { endpoint, role }| pb::StoreSts { endpoint, role });
    pb::SourceRecord { place: Some(store_record(&x.place)), sts, anonymous: x.is_anonymous }
}

fn from_record(x: pb::SourceRecord) -> FsResult<SourceRecord> {
    let sts = x.sts.map(|pb::StoreSts { endpoint, role }| StoreSts { endpoint, role });
    Ok(SourceRecord { place: from_store_record(need(x.place)?)?, sts, is_anonymous: x.anonymous })
}

pub(super) fn of_volume(source: &str, volume: VolumeId) -> pb::VolumeSource {
    pb::VolumeSource { source: source.to_owned(), volume: volume.0 }
}

fn of_families(source: &str, families: &[FamilyId]) -> pb::FamilySource {
    pb::FamilySource { source: source.to_owned(), families: families.iter().map(|id| id.0).collect() }
}

pub(super) fn call(x: &SourceCall) -> pb::SourceCall {
    let call = match x {
        SourceCall::Add(source) => Call::Add(record(source)),
        SourceCall::List => Call::List(pb::Empty {}),
        SourceCall::Remove(source, families) => Call::Remove(of_families(source, families)),
        SourceCall::Access(source) => Call::Access(source.clone()),
        SourceCall::Link(source, volume) => Call::Link(of_volume(source, *volume)),
        SourceCall::Finish(source, volume) => Call::Finish(of_volume(source, *volume)),
    };
    pb::SourceCall { call: Some(call) }
}

pub(super) fn from_call(x: pb::SourceCall) -> FsResult<SourceCall> {
    Ok(match x.call.ok_or(FsError::UpgradeNeeded)? {
        Call::Add(source) => SourceCall::Add(from_record(source)?),
        Call::List(_) => SourceCall::List,
        Call::Remove(x) => SourceCall::Remove(text(x.source)?, x.families.into_iter().map(FamilyId).collect()),
        Call::Access(source) => SourceCall::Access(text(source)?),
        Call::Link(x) => SourceCall::Link(text(x.source)?, VolumeId(x.volume)),
        Call::Finish(x) => SourceCall::Finish(text(x.source)?, VolumeId(x.volume)),
    })
}

pub(super) fn listing(all: &[SourceStatus]) -> pb::Sources {
    let one = |x: &SourceStatus| pb::SourceStatus {
        record: Some(record(&x.record)),
        families: x.families.iter().map(|id| id.0).collect(),
        stores: x.stores.clone(),
        unsaved: x.unsaved.clone(),
    };
    pb::Sources { sources: all.iter().map(one).collect() }
}

pub(super) fn from_listing(all: pb::Sources) -> FsResult<Vec<SourceStatus>> {
    let one = |x: pb::SourceStatus| {
        let families = x.families.into_iter().map(FamilyId).collect();
        Ok(SourceStatus { record: from_record(need(x.record)?)?, families, stores: x.stores, unsaved: x.unsaved })
    };
    all.sources.into_iter().map(one).collect()
}
