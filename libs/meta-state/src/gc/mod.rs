//! Orphans, covered extents, dead objects (`docs/design/metadata.md`), packs and the trash.

pub mod fragments;
mod list;
pub mod orphans;
pub mod packs;
pub mod trash;

use crate::{Cx, InternalReply, Partition, record::DeadKey, txn::Work};
use fusefs_types::{FsError, FsResult, Hlc, ObjectId, SessionId, ids::Incarnation, txn::Internal};

/// Dead objects in one piece of work.
pub const DELETE_BATCH: usize = 1000;

/// Executes a garbage command.
pub fn apply(p: &mut Partition, cx: &mut Cx, internal: &Internal) -> FsResult<InternalReply> {
    match internal {
        Internal::FreeUnheld { inos, term } => orphans::free_unheld(p, cx, inos, *term),
        Internal::Rest { sessions } => sessions.iter().for_each(|rest| orphans::rest(p, cx, rest)),
        Internal::Pin { session, held, released } => orphans::logged::reply(p, *session, held, released)?,
        Internal::FreeOrphans { inos } => orphans::logged::free(p, cx, inos),
        Internal::ClearCovers { inos } => {
            for ino in inos {
                p.clear_covers(cx, *ino);
            }
        }
        Internal::BeginPack => return Ok(InternalReply::Pack(packs::begin(p, cx))),
        Internal::Pack { object, extents } => packs::finish(p, cx, *object, extents)?,
        Internal::ObjectsDeleted { objects } => {
            for id in objects {
                forget(p, id);
            }
        }
        Internal::SetTrash { keep_ms, generation } => trash::set(p, cx, *keep_ms, *generation)?,
        Internal::AgeTrash { term, ms } => trash::age(p, cx, *term, *ms),
        Internal::ShrinkTrash { names, bytes } => trash::shrink(p, cx, *names, *bytes),
        _ => return Err(FsError::Invalid),
    }
    Ok(InternalReply::Done)
}

/// Forgets a dead object, whose body the leader has deleted. The record of a living object stays, whatever the leader
/// says.
fn forget(p: &mut Partition, id: &ObjectId) {
    let Some((object, since)) = p.t.objects.get(id).and_then(|o| Some((o, o.dead?))) else { return };
    p.stored.change(Some(&object), None);
    p.t.dead.remove(&DeadKey { since, id: *id });
    p.t.objects.remove(id);
}

impl Partition {
    /// What a leader must do about covers and dead objects. [`crate::OpenFileTable`] judges orphans.
    pub fn gc_work(&self) -> Vec<Work> {
        let mut out = Vec::new();
        let covered = self.covered_files(orphans::ORPHAN_BATCH);
        if !covered.is_empty() {
            out.push(Work::ClearCovers(covered));
        }
        let dead = self.dead_objects(None);
        if !dead.is_empty() {
            out.push(Work::DeleteObjects(dead));
        }
        out
    }
    /// Dead objects in order of their death, at most [`DELETE_BATCH`]; `after` = last one of the page before.
    pub fn dead_objects(&self, after: Option<(ObjectId, Hlc)>) -> Vec<(ObjectId, Hlc)> {
        let from = after.map(|(id, since)| DeadKey { since, id });
        let nothing = ObjectId { session: SessionId(0), incarnation: Incarnation(0), counter: 0 };
        let first = DeadKey { since: Hlc(0), id: nothing };
        let page = self.t.dead.range(from.as_ref().unwrap_or(&first)).map(|(k, _)| k);
        page.filter(|k| Some(*k) != from).take(DELETE_BATCH).map(|k| (k.id, k.since)).collect()
    }
    /// When the oldest dead object died that still has a record.
    pub fn oldest_dead(&self) -> Option<Hlc> {
        self.t.dead.iter().next().map(|(k, _)| k.since)
    }
    /// Objects of one incarnation that have a record here, living or dead: the sweep for unreferenced objects spares
    /// them (PROTOCOL 33). `after` = counter of the last one of the page before; at most `limit`.
    pub fn list_objects(
        &self,
        session: SessionId,
        incarnation: Incarnation,
        after: Option<u64>,
        limit: usize,
    ) -> Vec<ObjectId> {
        let counter = match after {
            None => 0,
            Some(u64::MAX) => return Vec::new(),
            Some(c) => c + 1,
        };
        self.t
            .objects
            .range(&ObjectId { session, incarnation, counter })
            .map(|(id, _)| id)
            .take_while(|id| (id.session, id.incarnation) == (session, incarnation))
            .take(limit)
            .collect()
    }
}
