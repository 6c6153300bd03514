//! Quotas of directory trees, users and groups.

use super::{
    check::{from_place, place},
    common::{list, need},
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, limits,
    quota::{Amount, FileOwner, OwnerQuota, QuotaStep, TreeQuota},
};

fn amount(a: Amount) -> pb::Amount {
    pb::Amount { bytes: a.bytes, inodes: a.inodes }
}

fn from_amount(a: pb::Amount) -> Amount {
    Amount { bytes: a.bytes, inodes: a.inodes }
}

/// What a partition knows of its trees, to the wire.
pub fn trees(all: &[TreeQuota]) -> pb::TreeQuotas {
    let tree = |t: &TreeQuota| pb::TreeQuota {
        project: t.project,
        root_dir: t.root_dir.0,
        limit: Some(amount(t.limit)),
        used: Some(amount(t.used)),
        unsorted: t.unsorted,
    };
    pb::TreeQuotas { quotas: all.iter().map(tree).collect() }
}

/// The same from the wire.
pub fn from_trees(all: pb::TreeQuotas) -> FsResult<Vec<TreeQuota>> {
    list(all.quotas, 2 * limits::QUOTAS_MAX, |t| {
        let (limit, used) = (from_amount(need(t.limit)?), from_amount(need(t.used)?));
        Ok(TreeQuota { project: t.project, root_dir: Ino(t.root_dir), limit, used, unsorted: t.unsorted })
    })
}

fn owner(o: FileOwner) -> pb::FileOwner {
    use pb::file_owner::Owner as O;
    let owner = match o {
        FileOwner::User(id) => O::User(id),
        FileOwner::Group(id) => O::Group(id),
    };
    pb::FileOwner { owner: Some(owner) }
}

fn from_owner(o: pb::FileOwner) -> FsResult<FileOwner> {
    use pb::file_owner::Owner as O;
    Ok(match need(o.owner)? {
        O::User(id) => FileOwner::User(id),
        O::Group(id) => FileOwner::Group(id),
    })
}

/// Users and groups to the wire.
pub fn owners(all: &[FileOwner]) -> pb::Owners {
    pb::Owners { owners: all.iter().map(|o| owner(*o)).collect() }
}

/// The same from the wire.
pub fn from_owners(all: pb::Owners) -> FsResult<Vec<FileOwner>> {
    list(all.owners, limits::QUOTAS_MAX, from_owner)
}

/// What users and groups have, to the wire.
pub fn owner_quotas(all: &[OwnerQuota]) -> pb::OwnerQuotas {
    let quota = |q: &OwnerQuota| pb::OwnerQuota {
        owner: Some(owner(q.owner)),
        limit: q.limit.map(amount),
        used: Some(amount(q.used)),
        counting: q.counting,
    };
    pb::OwnerQuotas { quotas: all.iter().map(quota).collect() }
}

/// The same from the wire.
pub fn from_owner_quotas(all: pb::OwnerQuotas) -> FsResult<Vec<OwnerQuota>> {
    list(all.quotas, limits::QUOTAS_MAX, |q| {
        let (owner, used) = (from_owner(need(q.owner)?)?, from_amount(need(q.used)?));
        Ok(OwnerQuota { owner, limit: q.limit.map(from_amount), used, counting: q.counting })
    })
}

/// Command to the wire.
pub fn step(s: &QuotaStep) -> pb::QuotaStep {
    use pb::quota_step::Step as S;
    let step = match *s {
        QuotaStep::Limit { root_dir, limit } => {
            S::Limit(pb::QuotaLimit { root_dir: root_dir.0, limit: limit.map(amount) })
        }
        QuotaStep::RootDir { root_dir, project } => S::RootDir(pb::QuotaRoot { root_dir: root_dir.0, project }),
        QuotaStep::Unsort { dir } => S::Unsort(dir.0),
        QuotaStep::Owner { owner: of, limit } => {
            S::Owner(pb::OwnerLimit { owner: Some(owner(of)), limit: limit.map(amount) })
        }
        QuotaStep::Sort { sorted } => S::Sort(pb::QuotaSort {
            sorted: sorted.map(|(at, _)| place(at)),
            since: sorted.map_or(0, |(_, since)| since.0),
        }),
    };
    pb::QuotaStep { step: Some(step) }
}

/// Command from the wire.
pub fn from_step(s: pb::QuotaStep) -> FsResult<QuotaStep> {
    use pb::quota_step::Step as S;
    Ok(match s.step.ok_or(FsError::UpgradeNeeded)? {
        S::Limit(l) => QuotaStep::Limit { root_dir: Ino(l.root_dir), limit: l.limit.map(from_amount) },
        S::RootDir(t) => QuotaStep::RootDir { root_dir: Ino(t.root_dir), project: t.project },
        S::Unsort(dir) => QuotaStep::Unsort { dir: Ino(dir) },
        S::Owner(l) => QuotaStep::Owner { owner: from_owner(need(l.owner)?)?, limit: l.limit.map(from_amount) },
        S::Sort(s) => QuotaStep::Sort { sorted: s.sorted.map(|at| (from_place(at), Hlc(s.since))) },
    })
}
