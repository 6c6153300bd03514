//! getattr, setattr, statfs.

use super::{Change, EntryReply, FsStat, Request, Vfs, cache::overlay, kernel_cache::ReplyKind, unexpected};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Hlc, Ino, Mode, Name, Time,
    ops::{Replaced, SetAttr, SetOnCommit, SetTime, Write, WriteReply},
    quota::TreeQuota,
};
use std::time::Duration;

/// Set-uid and set-gid.
const SET_ID: Mode = 0o6000;
/// What group and others may do.
const FOR_OTHERS: Mode = 0o077;

/// Shown as the capacity of a volume without a limit.
const UNLIMITED_BYTES: u64 = 1 << 50;
/// Shown as the inode capacity of a volume without a limit.
const UNLIMITED_INODES: u64 = 1 << 40;

impl Vfs {
    /// Error of a request that names a file by its number. The kernel got the number from a name. When the file is
    /// gone, the name may be another file's by now (another client renamed one over it): so the reply is not "no such
    /// file" but [`FsError::Stale`], and Linux looks the name up again by itself. The cached attributes expire, as they
    /// would only lead it back here.
    pub(super) fn by_number(&self, ino: Ino, e: FsError) -> FsError {
        if e != FsError::NotFound {
            return e;
        }
        self.coherence.lost(ino);
        FsError::Stale
    }

    /// Attributes and how long they may be used. 0 RPCs while valid, else 1.
    pub async fn getattr(&self, rq: &Request, ino: Ino) -> FsResult<(Attr, Duration)> {
        self.attr_reply(rq, ino, ReplyKind::Query).await
    }

    async fn attr_reply(&self, rq: &Request, ino: Ino, kind: ReplyKind) -> FsResult<(Attr, Duration)> {
        self.check_lease_below_root(ino).await?;
        if let Some(gone) = self.ghosts.ghost_attr(ino) {
            return Ok(gone);
        }
        let (attr, until) = match self.attr_or_last_known(ino).await {
            Ok((attr, until)) => {
                if attr.nlink == 0 {
                    self.ghosts.leave_ghost(ino); // a removed directory is gone soon
                }
                (attr, until)
            }
            Err(e) => (
                self.ghosts.ghost(ino, e).map_err(|e| self.by_number(ino, e))?,
                self.cache.attr_until(self.cache.now()),
            ),
        };
        if attr.kind == FileKind::Directory {
            self.coherence.await_moves(rq.pid, ino).await;
        }
        self.coherence.recall_before_rename(rq, ino).await;
        self.coherence.before_reply(&attr, kind).await;
        self.coherence.replied(&attr);
        Ok((attr, self.coherence.query_ttl(ino, self.coherence.attr_ttl(until))))
    }

    /// Attributes as the partition has them now, with dirty size and mtime. 1 RPC.
    pub(crate) async fn current_attr(&self, rq: &Request, ino: Ino) -> FsResult<Attr> {
        self.cache.expire(ino);
        Ok(self.getattr(rq, ino).await?.0)
    }

    /// Builds an entry reply from the attributes of a partition's reply, under a name.
    pub(super) fn entry(&self, attr: &Attr, sent: u64, name: Option<(Ino, &Name)>) -> EntryReply {
        let shown = self.cache.learn_attr(attr, sent);
        self.coherence.replied(&shown);
        if let Some((dir, name)) = name {
            self.coherence.note_name(&shown, (dir, name.clone()), Some(Duration::ZERO));
        }
        EntryReply {
            attr: shown,
            attr_ttl: self.coherence.attr_ttl(self.cache.attr_until(sent)),
            entry_ttl: Duration::ZERO,
        }
    }

    /// chmod, chown, truncate, utimens: 1 RPC, after the dirty bytes that a truncation does not cut. Those that it cuts
    /// are committed only if the partition has nothing to cut. 0 RPCs for what goes with the commit of a small file.
    pub async fn setattr(&self, rq: &Request, ino: Ino, change: Change) -> FsResult<(Attr, Duration)> {
        self.change_attr(rq, ino, change).await.map_err(|e| self.by_number(ino, e))
    }

    async fn change_attr(&self, rq: &Request, ino: Ino, change: Change) -> FsResult<(Attr, Duration)> {
        self.check_lease_for_change().await?;
        if rq.resent && self.data.has_applied(rq.unique) {
            return self.attr_reply(rq, ino, reply_kind(&change)).await;
        }
        if let Some(done) = self.ghosts.change_ghost(ino, &change) {
            return Ok(done);
        }
        self.access.permit_change(rq, ino, &change).await?;
        let is_chown = change.uid.is_some() || change.gid.is_some();
        if is_chown && rq.by_handle {
            self.drop_capability(self.cache.attr(ino).await?.0).await?; // for FUSE the kernel does it
        }
        // The owner that is only shown stays so: cp -p and tar set it.
        let users = self.settings.users;
        let change = Change {
            uid: change.uid.filter(|uid| Some(*uid) != users.uid),
            gid: change.gid.filter(|gid| Some(*gid) != users.gid),
            ..change
        };
        if change == Change::default() {
            // Not without an owner or a group: the kernel lets any user call chown(-1, -1).
            if is_chown && rq.kills_privileges() {
                self.strip(rq, self.cache.attr(ino).await?.0).await?;
            }
            return self.attr_reply(rq, ino, ReplyKind::Change).await;
        }
        self.quotas.take_group(rq, ino, change.gid).await?;
        let Some(size) = change.size else {
            return match self.set_on_commit(rq, ino, &change).await {
                Some(done) => Ok(done),
                None => match self.setattr_now(rq, ino, change).await {
                    Err(FsError::NotFound) => self.ghosts.change_open_ghost(ino, &change).ok_or(FsError::NotFound),
                    done => done,
                },
            };
        };
        super::check_size(0, size)?;
        if self.loses_set_id(rq, &self.drop_capability(self.cache.attr(ino).await?.0).await?) {
            rq.kill_privileges();
        }
        self.before_cut(rq, ino, size).await?;
        // A truncation that cuts nothing in the partition leaves `trunc_seq` as it is. If this process is killed then,
        // the journal brings back what was cut only here. So that is committed first, if it can be done soon. Not so
        // if an earlier client sent this truncation: the partition may have executed it, and would not cut again.
        let is_sent = rq.resent && self.data.has_sent_truncation(ino);
        let in_partition = self.cache.inodes.newest(ino).map_or(0, |attr| attr.size);
        if !is_sent && in_partition <= size && self.data.dirty_attr(ino).is_some_and(|dirty| dirty.size > size) {
            let _ = self.data.flush(ino).await; // the truncation drops what stays
        }
        // An explicit mtime has the pages written back, which would wait for the reads that this holds.
        let sets_mtime = matches!(change.mtime, Some(SetTime::At(_)));
        let truncating = if sets_mtime { None } else { self.coherence.truncating(ino, size) };
        let held = self.data.truncate_barrier(ino, size).await?;
        let done = self.setattr_now(rq, ino, change).await?;
        held.truncated(done.0.trunc_seq);
        drop((held, truncating));
        self.coherence.await_raise(ino).await;
        self.quotas.cut();
        if size == 0 {
            self.forget_lost_data(ino);
        }
        Ok(done)
    }

    /// Sets attributes behind the uncommitted bytes of a small file, for the command that commits these. The
    /// application gets its reply when the journal has them. None = they have to go alone.
    async fn set_on_commit(&self, rq: &Request, ino: Ino, change: &Change) -> Option<(Attr, Duration)> {
        // A partition may have executed what is sent again. What was stored into a mapping may come later, with its own
        // time.
        let alone = rq.resent || self.open.may_be_mapped(ino);
        if alone || self.data.dirty_attr(ino).is_none() {
            return None;
        }
        let (attr, until) = self.cache.attr(ino).await.ok()?;
        let known = self.cache.inodes.newest(ino)?;
        // Servers' clocks may be ahead. What changes the file after all that is known here is another client's.
        let told = Time::from(Hlc(self.clock.wall_ns())).max(attr.ctime).max(known.ctime);
        let set = may_wait(rq.uid, (&attr, &known), change, told)?;
        if !self.data.set_attributes(ino, set, rq.unique) {
            return None;
        }
        if change.atime.is_some() {
            self.cache.atimes.forget(ino);
        }
        let untold = self.cache.untold(ino);
        let shown = overlay(self.cache.inodes.newest(ino).unwrap_or(known), untold);
        self.coherence.before_reply(&shown, ReplyKind::Change).await;
        self.coherence.replied(&shown);
        Some((shown, self.coherence.attr_ttl(until)))
    }

    async fn setattr_now(&self, rq: &Request, ino: Ino, change: Change) -> FsResult<(Attr, Duration)> {
        self.data.commit_attributes(ino).await?;
        match change.mtime {
            Some(SetTime::At(mtime)) => {
                self.coherence.write_mapped_back(ino).await;
                // `tar` and `cp -p` go on to set owner and mode. A delegate sends all of that in one batch with the
                // create, unless a commit comes in between: then each of them waits for the other.
                if self.meta.would_write_behind(ino).await {
                    self.data.defer_staging(ino);
                }
                self.data.set_explicit_mtime_to(ino, mtime).await;
            }
            Some(SetTime::Now) => self.data.set_explicit_mtime(ino).await,
            None => {}
        }
        if change.mode.is_some_and(|m| m & 0o6000 != 0) && self.data.dirty_attr(ino).is_some_and(|d| d.kill_priv) {
            // Earlier writes that clear these bits when they are committed must not clear what is set now.
            self.data.fsync(ino).await?;
        }
        if change.atime.is_some() {
            self.cache.atimes.forget(ino);
        }
        let sent = self.sent(rq);
        let write = Write::SetAttr(SetAttr {
            ino,
            mode: change.mode.map(|m| m & 0o7777),
            uid: change.uid,
            gid: change.gid,
            size: change.size,
            atime: change.atime,
            mtime: change.mtime,
            ctime: None,
            kill_priv: rq.kills_privileges(),
            flags: None,
        });
        match self.mutate(rq, write).await? {
            WriteReply::Attr(attr) => {
                let shown = self.cache.learn_own_attr(&attr, sent);
                if change.mode.is_some() {
                    self.cache.inodes.accept_set_id(ino);
                }
                self.coherence.before_reply(&shown, reply_kind(&change)).await;
                self.coherence.replied(&shown);
                Ok((shown, self.coherence.attr_ttl(self.cache.attr_until(sent))))
            }
            _ => Err(unexpected("setattr")),
        }
    }

    /// Usage of the volume as the masters counted it last (one renewal of the lease ago at most): 0 RPCs, so that df
    /// waits for no partition. In a tree with a quota, its limits take the place of the volume's, as in XFS: 1 RPC per
    /// partition.
    pub async fn statfs(&self, _rq: &Request, ino: Ino) -> FsResult<FsStat> {
        self.check_session()?;
        let or = |n: u64, unlimited: u64| if n == 0 { unlimited } else { n };
        let space = self.meta.space();
        let (bytes, inodes) = (or(space.capacity, UNLIMITED_BYTES), or(space.inodes, UNLIMITED_INODES));
        let project = self.cache.inodes.newest(ino).map_or(0, |attr| attr.project);
        let tree = if project == 0 { TreeQuota::default() } else { self.quotas.tree(project).await? };
        let shown = |volume: (u64, u64), limit: u64, used: u64| {
            let (all, used) = if (1..volume.0).contains(&limit) { (limit, used) } else { volume };
            (all, all.saturating_sub(used))
        };
        let (bytes, bytes_free) = shown((bytes, space.used), tree.limit.bytes, tree.used.bytes);
        let (inodes, inodes_free) = shown((inodes, space.used_inodes), tree.limit.inodes, tree.used.inodes);
        Ok(FsStat { bytes, bytes_free, inodes, inodes_free })
    }
}

fn reply_kind(change: &Change) -> ReplyKind {
    if change.size.is_some() { ReplyKind::Truncation } else { ReplyKind::Change }
}

/// A change that `uid` makes at this time, if it may wait for the commit of the file's bytes. None: others must see it
/// at once, because it takes rights away, or the partition has to look at what is there. `attr`: as this mount shows
/// the file, `known`: as the partition had it.
fn may_wait(uid: u32, (attr, known): (&Attr, &Attr), change: &Change, told: Time) -> Option<SetOnCommit> {
    // Flags may forbid the change, and access control lists have their part in the mode.
    let plain = attr.kind == FileKind::Regular && attr.flags == 0 && (attr.mode | known.mode) & SET_ID == 0;
    let mode = change.mode.map(|mode| mode & 0o7777);
    let gives_more = mode.is_none_or(|mode| mode & SET_ID == 0 && attr.mode & !mode == 0);
    // Until the commit the owner of before has its rights, and that is the caller. The group of before has none.
    let same_owner = change.uid.is_none_or(|uid| uid == attr.uid) && change.gid.is_none_or(|gid| gid == attr.gid);
    let gives_away = attr.uid == uid && attr.mode & FOR_OTHERS == 0;
    let now = [change.atime, change.mtime].contains(&Some(SetTime::Now));
    if change.size.is_some() || now || !plain || !gives_more || !(same_owner || gives_away) {
        return None;
    }
    let at = |time: Option<SetTime>| if let Some(SetTime::At(time)) = time { Some(time) } else { None };
    Some(SetOnCommit {
        told,
        mode: mode.map(|to| Replaced { from: known.mode, to }),
        uid: change.uid.map(|to| Replaced { from: known.uid, to }),
        gid: change.gid.map(|to| Replaced { from: known.gid, to }),
        atime: at(change.atime),
        mtime: at(change.mtime),
    })
}
