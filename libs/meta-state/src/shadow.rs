//! What a client knows of a partition in which directories are delegated to it (`docs/design/delegations.md`): a part
//! of the partition's state, under the same code. So the client replies as the partition will when it receives the
//! operation.
//!
//! - A directory is here with all its names, or not at all. No other session changes it, so "no such name" is sure.
//! - A file is here if the session has made it under the delegation. All its names are in one directory: as long as
//!   that is delegated, no other session finds the file. It is known *whole*, or in *outline*: its attributes.
//! - Other files in a directory are known *by name*. They may have more names elsewhere, and other sessions change them
//!   by their numbers. So the shadow returns none of their attributes, but removes and moves the names that it knows.
//!   Only a flag would forbid that: the names of files that have one are the partition's affair.
//! - An inode that has lost its last name is not here any more. As soon as the partition has learned of that, its trash
//!   may give the file to another session.
//! - What the shadow does not know is no error. It gives no reply then, and the client asks the partition.

mod mode_acl;
mod tentative;

use crate::{
    Cx, LogPos, Partition, PartitionConfig, WritePlan,
    ops::{self, acl},
    record::{Dentry, DentryKey, Inode, Session, wire::reply_hash},
    session::is_outcome,
};
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, FsResult, Hlc, Ino, Name, RangeSet, SessionId,
    acl::AclKind,
    attr::inode_flags::KEEP_NAMES,
    ops::{
        Create, Delegated, DirEntry, NLINK_UNKNOWN, NewNode, Piece, Read, ReadReply, Rename, RenameMode, Write,
        WriteReply,
    },
    write_behind::{WriteBehindBody, WriteBehindOp},
};
use imbl::{OrdMap, OrdSet};
use tentative::Savepoint;
pub use tentative::TentativeReply;

/// Longest target of a symbolic link, and longest value of an extended attribute, that a shadow keeps: its memory is
/// counted as if records were short.
const LONG_BYTES_MAX: usize = 512;
/// Names of a directory that are looked at for one of a certain file.
const NAME_LOOKS: usize = 1024;
/// What a member of [`Shadow::outline`] or [`Shadow::named`] takes.
const MEMBER_BYTES: u64 = 24;

/// The part of a partition's state that a delegate's client has. `Clone` is O(1) and shares everything until one side
/// changes.
#[derive(Clone)]
pub struct Shadow {
    /// Its `acting` is always the delegation.
    partition: Partition,
    /// Inodes of which only the attributes are known.
    outline: OrdSet<Ino>,
    /// Files that are known by name. The partition has them, so to remove a name needs no other one.
    named: OrdMap<Ino, NamedFile>,
    /// Highest number that a new inode has got here, 0 = there was none.
    made: u64,
    /// There is a tentative operation, and this is the state without it.
    savepoint: Option<Savepoint>,
}

/// A file that is known by name.
#[derive(Clone, Copy, Default)]
struct NamedFile {
    /// Names here that lead to it.
    names: u32,
    /// It has had several names, perhaps in directories that are not here.
    is_linked: bool,
}

/// A reply that a client gives locally.
pub struct ShadowReply {
    /// The shadow behind the operation. The client goes on with it once its journal has `op`.
    pub after: Shadow,
    /// The reply. Its errors are those of applications, below code 1000.
    pub result: FsResult<WriteReply>,
    /// The operation that the partition has to receive; None = the operation changes nothing.
    pub op: Option<WriteBehindOp>,
    /// It is about a file that may have names elsewhere. There the partition returns attributes of the file, and these
    /// are stale until it has received the operation.
    pub is_linked: bool,
}

impl Shadow {
    /// Knows no directory yet, also not the one in `given`: see [`Shadow::adopt`]. `session` is the delegate. The
    /// ranges of `config` may be missing.
    pub fn new(config: PartitionConfig, session: SessionId, given: &Delegated) -> Shadow {
        let ranges = RangeSet::default();
        let mut partition = Partition::empty(config.volume, config.partition, config.hash_key, ranges);
        (partition.partial, partition.acting, partition.meta.level) = (true, given.delegation, given.level);
        // Whatever the session opens here, it was attached before.
        partition.t.sessions.put(&session, &Session::default());
        let mut shadow = Shadow { partition, outline: OrdSet::new(), named: OrdMap::new(), made: 0, savepoint: None };
        shadow.numbers(&given.numbers);
        shadow
    }
    /// Takes names of a delegated directory, as the partition has them behind the grant, with the attributes of inodes
    /// that are there. [`Shadow::adopt`] follows behind the last of them: before that the directory is not known.
    /// Nothing changes if it is known already.
    pub fn list(&mut self, parent: Ino, entries: &[DirEntry]) {
        self.take_back();
        if self.partition.owns(parent) {
            return;
        }
        for DirEntry { name, ino, kind, cookie, attr } in entries {
            self.partition.add_name(DentryKey { parent, cookie: *cookie }, name, *ino, *kind);
            if *kind != FileKind::Directory && attr.is_some() && !self.partition.owns(*ino) {
                self.named.entry(*ino).or_default().names += 1;
            }
            // Should a flag keep its names, those in other directories are not known any more, either.
            attr.iter().for_each(|attr| self.heed(attr));
        }
    }
    /// Takes in a delegated directory, all of whose names are here. `default`: its default access control list, empty =
    /// none. False: the shadow does not keep a list that is so long. Then the client returns the directory.
    pub fn adopt(&mut self, attr: &Attr, depth: u8, default: &Bytes) -> bool {
        self.take_back();
        if self.partition.owns(attr.ino) {
            return true;
        }
        let has_default = attr.flags & AclKind::Default.flag() != 0;
        if has_default == default.is_empty() || default.len() > LONG_BYTES_MAX {
            return false;
        }
        let delegation = self.partition.acting;
        self.partition.put_inode(attr.ino, &Inode { delegation, depth, ..outline_of(attr) });
        if has_default {
            acl::keep_default(&mut self.partition, attr.ino, default.clone());
        }
        if attr.has_xattr || attr.flags & AclKind::Access.flag() != 0 {
            self.outline.insert(attr.ino);
        }
        self.has_seen(attr.change);
        true
    }
    /// Sets the numbers that are left for new inodes, from the partition's last reply. Operations that it has not
    /// received yet may have used some. [`Shadow::take_back`] undoes this, too; the next reply has them again.
    pub fn numbers(&mut self, left: &[(u64, u64)]) {
        let unused = left.iter().map(|(next, end)| ((*next).max(self.made + 1), *end));
        self.partition.meta.free = unused.filter(|(next, end)| next < end).collect();
    }
    /// Executes a mutation, if the client may acknowledge it locally. None: the shadow does not know enough, or others
    /// have a part in it. The client then sends it to the partition, after everything that is pending.
    ///
    /// `told` is shown as the time of the change. Should it not be above all stamps that the shadow has seen, the next
    /// one is taken instead: see [`WriteBehindOp::told`]. The reply to the removal of a file that is known by name has
    /// [`NLINK_UNKNOWN`].
    pub fn reply(&self, told: Hlc, write: &Write) -> Option<ShadowReply> {
        let mut after = self.clone();
        let TentativeReply { result, op, is_linked } = after.try_reply(told, write)?;
        after.confirm();
        Some(ShadowReply { after, result, op, is_linked })
    }
    /// Executes a mutation in place. A reply with an operation is tentative until [`Shadow::confirm`] or
    /// [`Shadow::take_back`]. Meanwhile only queries, [`Shadow::heed`] and [`Shadow::numbers`] leave it so; any other
    /// change takes it back.
    pub fn try_reply(&mut self, told: Hlc, write: &Write) -> Option<TentativeReply> {
        self.take_back();
        let plain = self.without_acl(write);
        if plain.is_none() && !self.is_alone(write) {
            return None;
        }
        let write = plain.as_ref().unwrap_or(write);
        let told = told.max(Hlc(self.partition.meta.last.0.saturating_add(1)));
        let stand_ins = self.named_by(write);
        let is_linked = stand_ins.iter().any(|ino| self.named.get(ino).is_some_and(|file| file.is_linked));
        let digest = self.partition.t.digest();
        self.begin();
        let unchanged = match self.execute(told, write, &stand_ins) {
            Err(e) if !is_outcome(e) => None,
            Ok(reply) if !is_dense(&reply) => None,
            Ok(reply) if self.partition.t.digest() != digest => {
                let (makes, print) = (made_by(&reply), reply_hash(&reply));
                let op = WriteBehindOp {
                    told,
                    makes,
                    print,
                    found: Vec::new(),
                    body: WriteBehindBody::Write(write.clone()),
                };
                return Some(TentativeReply { result: Ok(reply), op: Some(op), is_linked });
            }
            result => Some(TentativeReply { result, op: None, is_linked }),
        };
        self.take_back();
        unchanged
    }
    /// What earlier clients put into [`WriteBehindOp::found`], for tests that build old logs.
    #[cfg(feature = "test-hooks")]
    pub fn found_by(&self, write: &Write) -> Vec<u64> {
        self.partition.found_by(write)
    }
    /// Serves a query. None: the shadow does not know enough. An open returns only attributes, even if the client wants
    /// the first extents too: it asks the partition for them when it reads. A lookup returns no attributes if the inode
    /// is not known, as if another partition had it.
    pub fn read(&self, session: SessionId, read: &Read) -> Option<FsResult<ReadReply>> {
        self.read_unaffected(session, read).unwrap_or_else(|| self.confirmed().read_tables(session, read))
    }
    fn read_tables(&self, session: SessionId, read: &Read) -> Option<FsResult<ReadReply>> {
        let p = &self.partition;
        let reply = match read {
            Read::Lookup { .. }
            | Read::GetAttr { .. }
            | Read::GetAttrs { .. }
            | Read::ReadLink { .. }
            | Read::ReadDir { .. } => p.read(session, read),
            Read::GetXattr { ino, .. } | Read::ListXattr { ino } if self.is_whole(*ino) => p.read(session, read),
            Read::Open { ino, write, name, .. } if name.as_ref().is_none_or(|(dir, _)| p.owns(*dir)) => {
                p.read(session, &Read::Open { ino: *ino, write: *write, name: name.clone(), beyond: None })
            }
            _ => return None,
        };
        let is_plus = matches!(read, Read::ReadDir { plus: true, .. });
        match &reply {
            Err(e) if !is_outcome(*e) => None,
            // The partition may have them, and returns all in one reply.
            Ok(ReadReply::Entries { entries, .. }) if is_plus && entries.iter().any(|e| e.attr.is_none()) => None,
            _ => Some(reply),
        }
    }
    /// Whether the shadow knows something of the inode, perhaps only a name.
    pub fn knows(&self, ino: Ino) -> bool {
        let shadow = self.confirmed();
        shadow.partition.owns(ino) || shadow.named.contains_key(&ino)
    }
    /// Takes note of attributes that a partition has sent. If they say that a file keeps its names, only the partition
    /// replies about these names from now on.
    pub fn heed(&mut self, attr: &Attr) {
        let saved = self.savepoint.as_mut().map(|savepoint| &mut savepoint.named);
        for named in saved.into_iter().chain([&mut self.named]) {
            if attr.flags & KEEP_NAMES != 0 {
                named.remove(&attr.ino);
            } else if attr.nlink > 1
                && let Some(file) = named.get_mut(&attr.ino)
            {
                file.is_linked = true;
            }
        }
    }
    /// The partition has changed a file for this client, and replied with its attributes. Nothing of the file may have
    /// been pending. If it is not only known by name, it is known in outline from then on. Attributes that are no newer
    /// than the known ones change nothing, and neither do those of directories: only this client changes them.
    pub fn learn(&mut self, attr: &Attr) {
        self.take_back();
        self.heed(attr);
        let known = self.partition.t.inodes.get(&attr.ino);
        let Some(old) = known.filter(|old| !old.is_dir() && old.change < attr.change) else { return };
        self.drop_inodes([attr.ino]);
        if attr.nlink > 0 {
            self.partition.put_inode(attr.ino, &Inode { target: old.target, ..outline_of(attr) });
            self.outline.insert(attr.ino);
        }
        self.has_seen(attr.change);
    }
    /// The client returns a directory, perhaps before all of its names are here. They go, and so do the inodes of its
    /// files. Directories in it stay.
    pub fn forget(&mut self, dir: Ino) {
        self.take_back();
        let names: Vec<(DentryKey, Dentry)> = self.names_of(dir).collect();
        for (key, entry) in &names {
            self.partition.t.dentries.remove(key);
            self.unname(entry.ino);
        }
        let files = names.iter().filter(|(_, entry)| entry.kind != FileKind::Directory);
        self.drop_inodes(files.map(|(_, entry)| entry.ino).chain([dir]));
    }
    /// About how many bytes it takes.
    pub fn memory(&self) -> u64 {
        self.partition.memory() + MEMBER_BYTES * (self.outline.len() + self.named.len()) as u64
    }

    /// Whether the client may acknowledge this locally, as far as the partition's code would not find out. That code
    /// treats some things that are not known here as absent.
    fn is_alone(&self, write: &Write) -> bool {
        match write {
            _ if write.is_staged() => false,
            Write::Create(x) => self.may_create(x) && self.partition.plan(write) == WritePlan::Local,
            Write::Link(x) => self.is_whole(x.ino) && self.has_name(x.parent, x.ino),
            Write::Unlink(_) => true,
            Write::Rename(x) => self.may_rename(x),
            Write::SetAttr(x) => x.size.is_none() && x.flags.is_none(),
            Write::Commit(x) => x.files.iter().all(|f| self.is_whole(f.ino) && is_inline(&f.pieces)),
            Write::Append(x) => self.is_whole(x.ino) && is_inline(&x.pieces),
            Write::SetXattr(x) => self.is_whole(x.ino) && is_plain(&x.name) && x.value.len() <= LONG_BYTES_MAX,
            Write::RemoveXattr(x) => self.is_whole(x.ino) && is_plain(&x.name),
            Write::SetLock(_)
            | Write::Tmpfile(_)
            | Write::CopyRange(_)
            | Write::Reserve(_)
            | Write::Supersede(_)
            | Write::QueueCopy(_)
            | Write::Untrash(_)
            | Write::SetAtimes(_)
            | Write::Delegate(_)
            | Write::DelegateEmpty(_) => false,
        }
    }
    fn may_create(&self, x: &Create) -> bool {
        let p = &self.partition;
        let is_long = matches!(&x.node, NewNode::Symlink(target) if target.len() > LONG_BYTES_MAX);
        // The partition opens a file that is there. Here one of which only the name is known would be an error.
        let finds = !x.exclusive && x.node == NewNode::File;
        let is_unknown = |entry: &Dentry| entry.kind == FileKind::Regular && !p.owns(entry.ino);
        let opens_unknown = finds && p.find(x.parent, &x.name).is_some_and(|(_, entry)| is_unknown(&entry));
        p.inos_left() > 0 && !is_long && !opens_unknown
    }
    fn may_rename(&self, x: &Rename) -> bool {
        let p = &self.partition;
        if matches!(x.mode, RenameMode::Whiteout { .. }) && p.inos_left() == 0 {
            return false;
        }
        // A file of this client keeps all its names in one directory. And other partitions have a say in whether a
        // directory may move below another one.
        let may_leave = |dir: Ino, name: &Name| match p.find(dir, name) {
            Some((_, entry)) if entry.kind == FileKind::Directory => false,
            Some((_, entry)) if self.named.contains_key(&entry.ino) => true,
            Some((_, entry)) => p.t.inodes.get(&entry.ino).is_some_and(|inode| inode.nlink == 1),
            None => true,
        };
        let leaves = may_leave(x.parent, &x.name);
        let comes = x.mode != RenameMode::Exchange || may_leave(x.new_parent, &x.new_name);
        x.parent == x.new_parent || leaves && comes
    }
    /// Whether everything is known of the inode.
    fn is_whole(&self, ino: Ino) -> bool {
        self.partition.owns(ino) && !self.outline.contains(&ino)
    }
    /// Whether one of the first names in the directory is that of the inode.
    fn has_name(&self, dir: Ino, ino: Ino) -> bool {
        self.names_of(dir).take(NAME_LOOKS).any(|(_, entry)| entry.ino == ino)
    }
    /// Names in a directory, in the order of their cookies.
    fn names_of(&self, dir: Ino) -> impl Iterator<Item = (DentryKey, Dentry)> {
        let all = self.partition.t.dentries.range(&DentryKey { parent: dir, cookie: 0 });
        all.take_while(move |(key, _)| key.parent == dir)
    }
    fn execute(&mut self, told: Hlc, write: &Write, stand_ins: &[Ino]) -> FsResult<WriteReply> {
        self.partition.meta.last = told;
        // The place in the log only gives names to inline bytes, and these must differ.
        let mut cx = Cx::new(told, LogPos { term: 0, index: told.0, n: 0 });
        for ino in stand_ins {
            self.stand_in(*ino);
        }
        let mut reply = ops::write(&mut self.partition, &mut cx, write)?;
        for ino in stand_ins {
            self.partition.t.inodes.remove(ino);
        }
        if let WriteReply::Unlinked { ino, nlink, .. } = &mut reply
            && stand_ins.contains(ino)
        {
            *nlink = NLINK_UNKNOWN;
        }
        unnamed_by(write, &reply).into_iter().for_each(|ino| self.unname(ino));
        self.partition.settle(&mut cx);
        let nameless: Vec<Ino> = self.partition.t.orphans.iter().map(|(ino, _)| ino).collect();
        if !nameless.is_empty() {
            self.drop_inodes(nameless);
        }
        self.made = self.made.max(made_by(&reply).0);
        Ok(reply)
    }
    /// Files that are known by name, and lose or change one by this.
    fn named_by(&self, write: &Write) -> Vec<Ino> {
        let names = match write {
            _ if self.named.is_empty() => Vec::new(),
            Write::Unlink(x) => vec![(x.parent, &x.name)],
            Write::Rename(x) => vec![(x.parent, &x.name), (x.new_parent, &x.new_name)],
            _ => Vec::new(),
        };
        let found = names.into_iter().filter_map(|(dir, name)| self.partition.find(dir, name));
        found.map(|(_, entry)| entry.ino).filter(|ino| self.named.contains_key(ino)).collect()
    }
    /// The code of the partition looks at the inode of a file that loses or changes a name. This gives a record to one
    /// that is known by name. It says what such a file has in any case: no flags, and another name, so that it does not
    /// become an orphan here.
    fn stand_in(&mut self, ino: Ino) {
        let inode = Inode { nlink: 2, ..Inode::new(FileKind::Regular, 0, 0, 0, Hlc(0)) };
        self.partition.t.inodes.put(&ino, &inode);
    }
    /// A name goes. If it leads to a file that is known by name, and is the last one here, the file is forgotten.
    fn unname(&mut self, ino: Ino) {
        match self.named.get(&ino).copied() {
            None => {}
            Some(NamedFile { names: 0 | 1, .. }) => _ = self.named.remove(&ino),
            Some(file) => _ = self.named.insert(ino, NamedFile { names: file.names - 1, ..file }),
        }
    }
    /// Forgets inodes, and all that belongs to them.
    fn drop_inodes(&mut self, inos: impl IntoIterator<Item = Ino>) {
        let mut cx = Cx::new(self.partition.meta.last, LogPos::default());
        cx.cuts = usize::MAX / 2; // nothing would cut the rest later
        for ino in inos {
            self.partition.destroy_inode(&mut cx, ino);
            self.outline.remove(&ino);
        }
        self.partition.settle(&mut cx);
    }
    fn has_seen(&mut self, stamp: Hlc) {
        self.partition.meta.last = self.partition.meta.last.max(stamp);
    }
}

/// The record of an inode, as far as its attributes tell it.
fn outline_of(attr: &Attr) -> Inode {
    let lists = attr.flags & (AclKind::Access.flag() | AclKind::Default.flag());
    Inode {
        nlink: attr.nlink,
        rdev: attr.rdev,
        size: attr.size,
        allocated: attr.allocated,
        atime: attr.atime,
        mtime: attr.mtime,
        ctime: attr.ctime,
        btime: attr.btime,
        trunc_seq: attr.trunc_seq,
        flags: attr.flags,
        project: attr.project,
        xattrs: lists.count_ones() + u32::from(attr.has_xattr),
        parent: attr.parent,
        ..Inode::new(attr.kind, attr.mode, attr.uid, attr.gid, attr.change)
    }
}

/// Number of the inode that an operation has made, 0 = it has made none.
fn made_by(reply: &WriteReply) -> Ino {
    match reply {
        WriteReply::Created { attr, existed: false, .. } => attr.ino,
        WriteReply::WhitedOut { whiteout, .. } => *whiteout,
        _ => Ino(0),
    }
}

/// Inode that has lost a name.
fn unnamed_by(write: &Write, reply: &WriteReply) -> Option<Ino> {
    match (write, reply) {
        (_, WriteReply::Unlinked { ino, .. }) => Some(*ino),
        (Write::Rename(x), _) if x.mode == RenameMode::Exchange => None,
        (_, WriteReply::Renamed { replaced, .. } | WriteReply::WhitedOut { replaced, .. }) => *replaced,
        _ => None,
    }
}

/// Whether files that were written to have no holes. Small pieces are joined, and that fills the gaps between them. But
/// the leader may have packed some by now, and these stay as they are: then the partition counts other bytes.
fn is_dense(reply: &WriteReply) -> bool {
    let is_full = |attr: &Attr| attr.allocated == attr.size;
    match reply {
        WriteReply::Committed(files) => files.iter().all(is_full),
        WriteReply::Appended { attr, .. } => is_full(attr),
        _ => true,
    }
}

fn is_inline(pieces: &[Piece]) -> bool {
    pieces.iter().all(|piece| matches!(piece, Piece::Inline { .. }))
}

/// Access control lists are the partition's: they change what others may do.
fn is_plain(xattr: &[u8]) -> bool {
    !xattr.starts_with(b"system.")
}
