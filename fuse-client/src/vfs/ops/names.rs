//! Operations that change names: create, mknod, mkdir, symlink, link, unlink, rmdir, rename. Each is one mutation, so
//! one RPC (PROTOCOL 15); directory replies keep the caches right.

use super::files::{Opening, rights};
use super::{
    EntryReply, Lookup, OpenReply, Request, Vfs,
    cache::{KnownName, is_set_id},
    handle::Handle,
    kernel_cache::ReplyKind,
    trash::meant,
    unexpected,
};
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino, Name,
    ops::{Create, Link, NewNode, Read, ReadReply, Rename, RenameMode, Tmpfile, Unlink, Write, WriteReply},
    users::MountUsers,
};

/// Flags of renameat2(2), as Linux sends them.
const RENAME_NOREPLACE: u32 = 1;
const RENAME_EXCHANGE: u32 = 2;
const RENAME_WHITEOUT: u32 = 4;

/// How often a create finds a file that is gone before it can be opened.
const CREATES_MAX: usize = 8;

/// The outcome of one attempt to create a file.
enum Creation {
    Made(EntryReply, OpenReply),
    /// Another mount was faster.
    Found(Attr),
}

impl Vfs {
    /// open(O_CREAT) of a name that the kernel believes absent. 1 RPC.
    ///
    /// When the name exists after all and O_EXCL was not given, the file is opened with 1 more RPC, unless that needs
    /// the kernel's permission check or a truncation. Then [`FsError::Stale`]: the caller repeats the lookup (Linux
    /// does that once by itself) and opens it like any file.
    pub async fn create(
        &self,
        rq: &Request,
        parent: Ino,
        name: Bytes,
        mode: u16,
        flags: i32,
    ) -> FsResult<(EntryReply, OpenReply)> {
        self.check_lease_for_change().await?;
        self.access.permit_names(rq, parent).await?;
        let name = Name::new(name)?;
        for _ in 0..CREATES_MAX {
            let found = match self.create_once(rq, parent, &name, mode, flags).await? {
                Creation::Made(entry, opened) => return Ok((entry, opened)),
                Creation::Found(attr) if self.needs_no_kernel_check(rq, &attr, flags) => attr,
                Creation::Found(_) => break,
            };
            match self.open(rq, found.ino, flags).await {
                Ok(opened) => {
                    // With no validity: the kernel asks for name and attributes before it uses them again.
                    let attr = self.cache.inodes.newest(found.ino).unwrap_or(found);
                    return Ok((self.entry(&attr, 0, Some((parent, &name))), opened));
                }
                Err(FsError::Stale) => {}
                Err(e) => return Err(e),
            }
        }
        self.coherence.contend((parent, name));
        Err(FsError::Stale)
    }

    /// Whether a create may open this file, which it has found. The kernel takes the file for a new one, so it neither
    /// checks permissions nor truncates. The owner's rights depend on no group, ACL or sticky directory.
    fn needs_no_kernel_check(&self, rq: &Request, found: &Attr, flags: i32) -> bool {
        let is_plain = self.settings.users == MountUsers::default();
        let is_allowed = found.uid == rq.uid && (found.mode >> 6) & rights(flags) == rights(flags);
        found.kind == FileKind::Regular && is_plain && is_allowed && (flags & libc::O_TRUNC == 0 || found.size == 0)
    }

    async fn create_once(&self, rq: &Request, parent: Ino, name: &Name, mode: u16, flags: i32) -> FsResult<Creation> {
        let exclusive = flags & libc::O_EXCL != 0;
        let creating = self.open.creating();
        let made = self.make(rq, parent, name, NewNode::File, mode, exclusive).await;
        let opening = match &made {
            Ok((attr, _, false)) => Some(self.opening(rq, attr.ino)),
            _ => None,
        };
        if rq.resent && opening.is_none() {
            self.open.disown(rq.unique);
        }
        drop(creating);
        for ino in self.open.mistaken() {
            self.tell_closed(ino);
        }
        let (attr, sent, existed) = made?;
        if existed {
            self.open.not_open(attr.ino);
            return Ok(Creation::Found(self.cache.learn_attr(&attr, sent)));
        }
        let entry = self.entry(&attr, sent, Some((parent, name)));
        self.coherence.pages(attr.ino, |pages| pages.emptied(attr.change));
        let opened = self.opened(rq, &attr, flags, true, true);
        opening.into_iter().for_each(Opening::keep);
        Ok(Creation::Made(entry, opened))
    }

    /// open(O_TMPFILE): a file without a name. 1 RPC, and 1 in the background for the last close if it still has none.
    pub async fn tmpfile(&self, rq: &Request, parent: Ino, mode: u16, flags: i32) -> FsResult<(EntryReply, OpenReply)> {
        self.check_lease_for_change().await?;
        self.access.permit_names(rq, parent).await?;
        self.quotas.take(rq, parent, 0, 1).await?;
        let creating = self.open.creating();
        let (sent, (uid, gid)) = (self.sent(rq), self.access.maker(rq));
        let write = Tmpfile { parent, mode: mode & 0o7777, masked: rq.masked, uid, gid };
        let (attr, opening) = match self.mutate(rq, Write::Tmpfile(write)).await {
            Ok(WriteReply::Created { attr, .. }) => {
                // The partition knows that this mount has the file open, and waits for the report of the last close.
                let opening = self.opening(rq, attr.ino);
                self.open.awaited(attr.ino);
                (attr, opening)
            }
            other => {
                self.open.disown(rq.unique);
                return Err(other.err().unwrap_or_else(|| unexpected("tmpfile")));
            }
        };
        drop(creating);
        let entry = self.entry(&attr, sent, None);
        self.coherence.pages(attr.ino, |pages| pages.emptied(attr.change));
        let opened = self.opened(rq, &attr, flags, true, true);
        opening.keep();
        Ok((entry, opened))
    }

    /// Makes the handle of an opened file; `counted` = the table knows of an open under way.
    pub(super) fn opened(&self, rq: &Request, attr: &Attr, flags: i32, keep_cache: bool, counted: bool) -> OpenReply {
        let (flags, policy) = (Handle::flags_for(flags, is_set_id(attr)), self.coherence.direct_policy(attr.ino));
        let fh = self.open.opened_with(attr.ino, flags, rq.unique, counted, policy);
        OpenReply { fh, keep_cache, direct_io: Handle::unpack(fh).is_some_and(Handle::is_direct) }
    }

    /// mknod(2) of any type. 1 RPC.
    pub async fn mknod(&self, rq: &Request, parent: Ino, name: Bytes, mode: u32, rdev: u32) -> FsResult<EntryReply> {
        self.check_lease_for_change().await?;
        self.access.permit_names(rq, parent).await?;
        let node = match FileKind::from_mode(mode).ok_or(FsError::Invalid)? {
            FileKind::Regular => NewNode::File,
            FileKind::Directory | FileKind::Symlink => return Err(FsError::Invalid),
            kind => NewNode::Special(kind, rdev),
        };
        let name = Name::new(name)?;
        let (attr, sent, _) = self.make(rq, parent, &name, node, (mode & 0o7777) as u16, true).await?;
        Ok(self.entry(&attr, sent, Some((parent, &name))))
    }

    /// mkdir(2). 1 RPC (a transaction behind it when the directory spills). The new directory's names are all known:
    /// there are none.
    pub async fn mkdir(&self, rq: &Request, parent: Ino, name: Bytes, mode: u16) -> FsResult<EntryReply> {
        self.check_lease_for_change().await?;
        self.access.permit_names(rq, parent).await?;
        let name = Name::new(name)?;
        let (attr, sent, _) = self.make(rq, parent, &name, NewNode::Directory, mode, true).await?;
        let entry = self.entry(&attr, sent, Some((parent, &name)));
        // If an earlier process has made the directory, other clients may have made names in it since.
        if !rq.resent {
            self.cache.names.set_complete(
                attr.ino,
                self.cache.names.epoch(attr.ino),
                attr.entry_version(),
                self.cache.attr_until(sent),
            );
        }
        Ok(entry)
    }

    /// symlink(2). 1 RPC.
    pub async fn symlink(&self, rq: &Request, parent: Ino, name: Bytes, target: Bytes) -> FsResult<EntryReply> {
        self.check_lease_for_change().await?;
        self.access.permit_names(rq, parent).await?;
        if target.is_empty() {
            return Err(FsError::NotFound);
        }
        if target.len() > fusefs_types::limits::SYMLINK_MAX {
            return Err(FsError::NameTooLong);
        }
        let name = Name::new(name)?;
        let (attr, sent, _) = self.make(rq, parent, &name, NewNode::Symlink(target), 0o777, true).await?;
        Ok(self.entry(&attr, sent, Some((parent, &name))))
    }

    /// readlink(2). 1 RPC; the kernel caches the target.
    pub async fn readlink(&self, _rq: &Request, ino: Ino) -> FsResult<Bytes> {
        self.check_lease().await?;
        match self.meta.read(Read::ReadLink { ino }).await.map_err(|e| self.by_number(ino, e))? {
            ReadReply::Target(target) => {
                self.cache.was_read(ino, 0);
                Ok(target)
            }
            _ => Err(unexpected("readlink")),
        }
    }

    /// The new inode (or the existing one: true), and when the request was sent.
    async fn make(
        &self,
        rq: &Request,
        parent: Ino,
        name: &Name,
        node: NewNode,
        mode: u16,
        exclusive: bool,
    ) -> FsResult<(Attr, u64, bool)> {
        self.quotas.take(rq, parent, 0, 1).await?;
        let mutation = self.cache.names.begin(parent, rq.resent);
        let (sent, (uid, gid)) = (self.sent(rq), self.access.maker(rq));
        let write = Write::Create(Create {
            parent,
            name: name.clone(),
            node,
            mode: mode & 0o7777,
            masked: rq.masked,
            uid,
            gid,
            exclusive,
        });
        match self.mutate(rq, write).await {
            Ok(WriteReply::Created { attr, existed, parent: dir }) => {
                let target = Some((attr.ino, attr.kind));
                if existed && !rq.resent {
                    mutation.unchanged();
                    self.cache.names.learn(
                        &dir,
                        name,
                        target,
                        self.cache.entry_until(sent),
                        self.cache.attr_until(sent),
                    );
                } else {
                    mutation.done(
                        Some(&dir),
                        &[(name, target)],
                        self.cache.entry_until(sent),
                        self.cache.attr_until(sent),
                    );
                }
                self.cache.learn_attr(&dir, sent);
                Ok((attr, sent, existed))
            }
            Ok(_) => Err(unexpected("create")),
            Err(e) => {
                // The kernel believed the name absent, and so may the dentry cache: ask next time.
                if e == FsError::Exists {
                    self.cache.names.drop_name(parent, name);
                }
                mutation.failed(e);
                Err(e)
            }
        }
    }

    /// link(2). 1 RPC.
    pub async fn link(&self, rq: &Request, ino: Ino, parent: Ino, name: Bytes) -> FsResult<EntryReply> {
        self.check_lease_for_change().await?;
        self.access.permit_names(rq, parent).await?;
        let name = Name::new(name)?;
        self.before_removal(rq, || None).await?;
        self.report_lost_data(rq, &super::lost_data::MoveSource::Link(ino), vec![ino])?;
        self.commit_mapped(ino).await?;
        // A file without a name lives as long as a session has it open: the cluster must not learn of its last close
        // before the link is made.
        let _held = self.opening(rq, ino);
        let mutation = self.cache.names.begin(parent, rq.resent);
        let sent = self.sent(rq);
        match self.mutate(rq, Write::Link(Link { ino, parent, name: name.clone() })).await {
            Ok(WriteReply::Linked { attr, parent: dir }) => {
                let target = Some((attr.ino, attr.kind));
                mutation.done(
                    Some(&dir),
                    &[(&name, target)],
                    self.cache.entry_until(sent),
                    self.cache.attr_until(sent),
                );
                self.cache.learn_attr(&dir, sent);
                self.coherence.before_reply(&self.cache.learn_attr(&attr, sent), ReplyKind::Change).await;
                Ok(self.entry(&attr, sent, Some((parent, &name))))
            }
            Ok(_) => Err(unexpected("link")),
            Err(e) => {
                self.cache.names.drop_name_if(parent, &name, e == FsError::Exists);
                mutation.failed(e);
                Err(if e == FsError::NotFound && self.was_replaced(ino).await { FsError::Stale } else { e })
            }
        }
    }

    /// Whether the source of a failed link has lost its last name since its lookup, which Linux then repeats. 1 RPC.
    async fn was_replaced(&self, ino: Ino) -> bool {
        self.cache.expire(ino);
        let links = self.cache.attr(ino).await.map(|(attr, _)| attr.nlink);
        matches!(links, Ok(0) | Err(FsError::NotFound)) && self.coherence.lost(ino)
    }

    /// unlink(2). 1 RPC. Open handles keep working: the inode becomes an orphan that this mount holds.
    pub async fn unlink(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<()> {
        self.remove(rq, parent, name, false).await
    }

    /// rmdir(2). 1 RPC.
    pub async fn rmdir(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<()> {
        self.remove(rq, parent, name, true).await
    }

    async fn remove(&self, rq: &Request, parent: Ino, name: Bytes, directory: bool) -> FsResult<()> {
        self.check_lease_for_change().await?;
        self.permit_removal(rq, parent, &name).await?;
        let name = Name::new(name)?;
        if !directory {
            let itself = || match self.cache.known_name(parent, &name, self.cache.now()) {
                Some(KnownName::Is(ino, ..)) => Some(ino),
                _ => None,
            };
            self.before_removal(rq, itself).await?;
        }
        let mutation = self.cache.names.begin(parent, rq.resent);
        let sent = self.sent(rq);
        let _changing = self.coherence.changing((parent, name.clone()));
        match self.mutate(rq, Write::Unlink(Unlink { parent, name: name.clone(), directory })).await {
            Ok(WriteReply::Unlinked { ino, parent: dir, .. }) => {
                mutation.done(Some(&dir), &[(&name, None)], self.cache.entry_until(sent), self.cache.attr_until(sent));
                self.cache.expire(ino);
                self.quotas.removed();
                if directory {
                    self.ghosts.leave_ghost(ino);
                }
                self.coherence.removed(&(parent, name.clone()));
                self.cache.learn_attr(&dir, sent);
                Ok(())
            }
            Ok(_) => Err(unexpected("unlink")),
            Err(e) => {
                self.cache.names.drop_name_if(parent, &name, e == FsError::NotFound);
                mutation.failed(e);
                match meant(&name, e) {
                    Some(removed) => self.untrash(rq, removed, None).await,
                    None => Err(e),
                }
            }
        }
    }

    /// Refuses to remove or to replace a name. False: it is absent, or has a whiteout, as a rename may have left it.
    async fn permit_removal(&self, rq: &Request, dir: Ino, name: &Bytes) -> FsResult<bool> {
        let Some(acting) = self.access.acting(rq) else { return Ok(true) };
        self.access.permit_names(rq, dir).await?;
        let Lookup::Found(entry) = self.lookup(rq, dir, name.clone()).await? else { return Ok(false) };
        let inode = self.settings.users.shown(&entry.attr);
        if !acting.may_remove(&self.cache.shown_attr(dir).await?, &inode) {
            return Err(FsError::NotPermitted);
        }
        Ok(inode.kind != FileKind::CharDevice || inode.rdev != 0)
    }

    /// A rename on this mount has taken the name of this inode.
    fn note_replaced(&self, ino: Ino) {
        self.ghosts.leave_ghost(ino);
        self.quotas.removed();
    }

    /// What flags of renameat2(2) ask for. Invalid: flags that are not known, or that exclude each other.
    pub fn rename_mode(&self, rq: &Request, flags: u32) -> FsResult<RenameMode> {
        let whiteout = |no_replace| {
            let (uid, gid) = self.access.maker(rq);
            RenameMode::Whiteout { uid, gid, no_replace }
        };
        match flags {
            0 => Ok(RenameMode::Replace),
            RENAME_NOREPLACE => Ok(RenameMode::NoReplace),
            RENAME_EXCHANGE => Ok(RenameMode::Exchange),
            RENAME_WHITEOUT => Ok(whiteout(false)),
            f if f == RENAME_WHITEOUT | RENAME_NOREPLACE => Ok(whiteout(true)),
            _ => Err(FsError::Invalid),
        }
    }

    /// Commits the data that a rename publishes. `swapped`: the target of an exchange.
    async fn prepare_rename(&self, rq: &Request, source: (Ino, &Name), swapped: Option<(Ino, &Name)>) -> FsResult<()> {
        self.before_removal(rq, || None).await?;
        for moved in [Some(source), swapped] {
            let Some((dir, name)) = moved else { break };
            self.report_lost_data_at(rq, (dir, name)).await?;
            self.commit_mapped_at(dir, name).await?;
        }
        Ok(())
    }

    /// renameat2(2). 1 RPC.
    pub async fn rename(&self, rq: &Request, from: (Ino, Bytes), to: (Ino, Bytes), mode: RenameMode) -> FsResult<()> {
        self.check_lease_for_change().await?;
        // If the source is gone, an earlier client process may have moved it. Then it is the target, and not replaced.
        if self.permit_removal(rq, from.0, &from.1).await? || !rq.resent {
            self.permit_removal(rq, to.0, &to.1).await?;
        }
        let (old, new) = (Name::new(from.1)?, Name::new(to.1)?);
        let (old_dir, new_dir) = (from.0, to.0);
        self.prepare_rename(rq, (old_dir, &old), (mode == RenameMode::Exchange).then_some((new_dir, &new))).await?;
        let known = (
            self.cache.known_name(old_dir, &old, self.cache.now()),
            self.cache.known_name(new_dir, &new, self.cache.now()),
        );
        let source = self.cache.names.begin(old_dir, rq.resent);
        let target = (new_dir != old_dir).then(|| self.cache.names.begin(new_dir, rq.resent));
        let sent = self.sent(rq);
        let write = Write::Rename(Rename {
            parent: old_dir,
            name: old.clone(),
            new_parent: new_dir,
            new_name: new.clone(),
            mode,
        });
        let changes =
            (self.coherence.changing((old_dir, old.clone())), self.coherence.changing((new_dir, new.clone())));
        let reply = self.mutate(rq, write).await;
        let (ino, other, whiteout) = match reply {
            Ok(WriteReply::Renamed { ino, replaced }) => (ino, replaced, None),
            Ok(WriteReply::WhitedOut { ino, replaced, whiteout }) => (ino, replaced, Some(whiteout)),
            Ok(_) => return Err(unexpected("rename")),
            Err(e) => {
                source.failed(e);
                target.into_iter().for_each(|target| target.failed(e));
                self.cache.names.drop_name_if(old_dir, &old, e == FsError::NotFound);
                self.cache.names.drop_name_if(new_dir, &new, matches!(e, FsError::Exists | FsError::NotEmpty));
                return match (meant(&old, e), mode) {
                    (Some(removed), RenameMode::Replace | RenameMode::NoReplace) => {
                        self.untrash(rq, removed, Some((new_dir, &new))).await
                    }
                    _ => Err(e),
                };
            }
        };
        for stale in [Some(ino), other, Some(old_dir), Some(new_dir)].into_iter().flatten() {
            self.cache.expire(stale);
        }
        let exchange = mode == RenameMode::Exchange;
        self.coherence.renamed(changes.0, changes.1, exchange).await;
        other.filter(|_| !exchange).into_iter().for_each(|replaced| self.note_replaced(replaced));
        let left_behind = whiteout.map(|ino| (ino, FileKind::CharDevice));
        let Some((kind, left_behind)) = names_now(known, other, exchange, left_behind) else {
            drop((source, target)); // not ended: the directories are not complete any more
            self.cache.names.drop_name(old_dir, &old);
            self.cache.names.drop_name(new_dir, &new);
            return Ok(());
        };
        let until = self.cache.entry_until(sent);
        let names = [(&old, left_behind), (&new, Some((ino, kind)))];
        match target {
            None => source.done(None, &names, until, 0),
            Some(target) => {
                source.done(None, &names[..1], until, 0);
                target.done(None, &names[1..], until, 0);
            }
        }
        Ok(())
    }
}

/// What a name has: an inode and its type.
type Named = (Ino, FileKind);

/// The type of a renamed inode, and what its old name has now. That follows only from what both names were: without a
/// replaced inode the target was absent, or it was another name of the same inode and nothing happened at all.
fn names_now(
    known: (Option<KnownName>, Option<KnownName>),
    other: Option<Ino>,
    exchange: bool,
    whiteout: Option<Named>,
) -> Option<(FileKind, Option<Named>)> {
    match (known, other, exchange) {
        ((Some(KnownName::Is(_, kind, _)), Some(KnownName::Is(_, k, _))), Some(other), true) => {
            Some((kind, Some((other, k))))
        }
        ((Some(KnownName::Is(_, kind, _)), Some(KnownName::Absent(_))), None, false) => Some((kind, whiteout)),
        ((Some(KnownName::Is(_, kind, _)), _), Some(_), false) => Some((kind, whiteout)),
        _ => None,
    }
}
