//! Encoding of `types` that are stored inside records: requests of transactions, replies, attributes.

use crate::codec::{Get, Put};
use bytes::Bytes;
use fusefs_types::{
    Attr, Extent, FileKind, FsError, FsResult, Hlc, Ino, Name, ObjectId, RangeKey, SessionId, Source, Time, Token,
    external::{ExternalFile, ExternalId, ExternalObject},
    ids::{Incarnation, MountId, OpId, Origin},
    lock::{HeldLock, LockOp, LockOwner, LockSpace, SetLock},
    ops::{
        Append, Commit, CopyRange, Create, Delegate, DelegateEmpty, Delegated, Link, NewNode, Piece, QueueCopy,
        ReadTime, RemoveXattr, Rename, RenameMode, Reserve, SetAtimes, SetAttr, SetTime, SetXattr, Supersede, Tmpfile,
        Unlink, Untrash, Write, WriteReply, XattrMode,
    },
    trash::RemovedId,
    txn::{PartReply, TxnId, TxnPart},
};
use siphasher::sip::SipHasher13;
use std::hash::Hasher;

/// A value with exactly one encoding.
pub trait Wire: Sized {
    /// Appends.
    fn put(&self, out: &mut Vec<u8>);
    /// Reads; Corrupt on damage.
    fn get(g: &mut Get<'_>) -> FsResult<Self>;
}

/// Fingerprint of a request (PROTOCOL 15).
///
/// Of an append only inode and length count: a repetition may bring its bytes in another shape (an object where inline
/// bytes were refused) or, after the client was killed, in another object.
pub fn fingerprint(write: &Write) -> u64 {
    let mut bytes = Vec::with_capacity(128);
    match write {
        Write::Append(x) => Write::Append(Append::new(x.ino, Vec::new(), x.len)).put(&mut bytes),
        other => other.put(&mut bytes),
    }
    hash(&bytes)
}

/// Hash of a reply, by which a partition sees whether a client's local reply equals its own. Access times do not count,
/// because reading changes them, and neither does the link count of a file that has lost a name: the client may know
/// the file by that name only. The hash is never 0.
pub fn reply_hash(reply: &WriteReply) -> u64 {
    let mut reply = reply.clone();
    if let WriteReply::Unlinked { nlink, .. } = &mut reply {
        *nlink = 0;
    }
    for attr in reply.attrs_mut() {
        attr.atime = Time(0);
    }
    let mut bytes = Vec::with_capacity(512);
    reply.put(&mut bytes);
    hash(&bytes).max(1)
}

pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let mut h = SipHasher13::new();
    h.write(bytes);
    h.finish()
}

macro_rules! newtype {
    ($($t:ident, $put:ident;)*) => { $(impl Wire for $t {
        fn put(&self, out: &mut Vec<u8>) { out.$put(self.0); }
        fn get(g: &mut Get<'_>) -> FsResult<Self> { Ok($t(g.$put()?)) }
    })* };
}
newtype! { Ino, u64; Hlc, u64; SessionId, u128; MountId, u128; Incarnation, u32; ExternalId, u128; }

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.bool(*self);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        g.bool()
    }
}
impl Wire for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        out.u32(*self);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        g.u32()
    }
}
impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.u64(*self);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        g.u64()
    }
}
impl Wire for u16 {
    fn put(&self, out: &mut Vec<u8>) {
        out.u16(*self);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        g.u16()
    }
}
impl Wire for Time {
    fn put(&self, out: &mut Vec<u8>) {
        out.u64(self.0 as u64);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        Ok(Time(g.u64()? as i64))
    }
}
impl Wire for FileKind {
    fn put(&self, out: &mut Vec<u8>) {
        out.u8(*self as u8);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        FileKind::from_dtype(g.u8()?).ok_or(FsError::Corrupt)
    }
}
impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        out.blob(self);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        g.blob()
    }
}
impl Wire for Name {
    fn put(&self, out: &mut Vec<u8>) {
        out.blob(self.as_bytes());
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        Name::new(g.blob()?).map_err(|_| FsError::Corrupt)
    }
}
impl Wire for Box<ExternalFile> {
    fn put(&self, out: &mut Vec<u8>) {
        out.blob(&self.object.encode());
        self.mtime.put(out);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        let object = ExternalObject::decode(&g.blob()?).map_err(|_| FsError::Corrupt)?;
        Ok(Box::new(ExternalFile { object, mtime: Wire::get(g)? }))
    }
}
impl Wire for FsError {
    fn put(&self, out: &mut Vec<u8>) {
        out.u16(self.code());
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        let code = g.u16()?;
        let e = FsError::from_code(code);
        if e.code() == code { Ok(e) } else { Err(FsError::Corrupt) }
    }
}
impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        Ok((A::get(g)?, B::get(g)?))
    }
}
impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.bool(self.is_some());
        if let Some(v) = self {
            v.put(out);
        }
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        if g.bool()? { Ok(Some(T::get(g)?)) } else { Ok(None) }
    }
}
impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.u32(self.len() as u32);
        for v in self {
            v.put(out);
        }
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        (0..g.count(1)?).map(|_| T::get(g)).collect()
    }
}
impl<T: Wire> Wire for Result<T, FsError> {
    fn put(&self, out: &mut Vec<u8>) {
        out.bool(self.is_ok());
        match self {
            Ok(v) => v.put(out),
            Err(e) => e.put(out),
        }
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        if g.bool()? { Ok(Ok(T::get(g)?)) } else { Ok(Err(FsError::get(g)?)) }
    }
}

/// Structs: fields in order. Enums: a tag byte, then the fields. Fields behind `without` are not stored.
macro_rules! wire {
    (struct $t:ident { $($f:ident),* $(,)? } $(without $($left:ident),*)?) => { impl Wire for $t {
        fn put(&self, out: &mut Vec<u8>) { $(self.$f.put(out);)* }
        fn get(g: &mut Get<'_>) -> FsResult<Self> {
            $(let $f = Wire::get(g)?;)*
            Ok($t { $($f,)* $($($left: Default::default(),)*)? })
        }
    } };
    (enum $t:ident { $($tag:literal $v:ident $(($($p:ident),*))? $({$($f:ident),*} $(without $left:ident)?)?,)* }) => {
        impl Wire for $t {
            fn put(&self, out: &mut Vec<u8>) { match self {
                $($t::$v $(($($p),*))? $({$($f,)* $($left: _,)?})? => {
                    out.u8($tag); $($($p.put(out);)*)? $($($f.put(out);)*)?
                })*
            } }
            fn get(g: &mut Get<'_>) -> FsResult<Self> { match g.u8()? {
                $($tag => {
                    $($(let $p = Wire::get(g)?;)*)? $($(let $f = Wire::get(g)?;)*)?
                    Ok($t::$v $(($($p),*))? $({$($f,)* $($left: Default::default(),)?})?)
                })*
                _ => Err(FsError::Corrupt),
            } }
        }
    };
}

wire! { struct Token { attach, incarnation } }
wire! { struct OpId { mount, origin, number, step } }
wire! { struct RangeKey { ino, sub } }
wire! { struct ObjectId { session, incarnation, counter } }
wire! { struct Extent { offset, len, codec, source } }
// A request that a newer client sends again, or a newer metanode gets again, must have the fingerprint of before. So it
// leaves out what these versions have added.
wire! { struct Create { parent, name, node, mode, uid, gid, exclusive } without masked }
wire! { struct Tmpfile { parent, mode, uid, gid } without masked }
wire! { struct RemovedId { ino, removed } }
wire! { struct Untrash { id, uid, to } }
wire! { struct SetAtimes { times } }
wire! { struct ReadTime { ino, change, atime } }
wire! { struct Link { ino, parent, name } }
wire! { struct Unlink { parent, name, directory } }
wire! { struct Rename { parent, name, new_parent, new_name, mode } }
wire! { struct SetAttr { ino, mode, uid, gid, size, atime, mtime, ctime, kill_priv } without flags }
wire! { struct Commit { files } }
wire! { struct CommitFile { ino, trunc_seq, pieces, mtime, grow_to, kill_priv } without set }
wire! { struct Append { ino, pieces, len } without acknowledged, mtime, trunc_seq, kill_priv }
wire! { struct CopyRange { ino, offset, from, skip, len } }
wire! { struct Reserve { ino, offset, len, keep_size } }
wire! { struct SetXattr { ino, name, value, mode } without kill_set_gid }
wire! { struct RemoveXattr { ino, name } }
wire! { struct Supersede { ino, entry, expected, by } without term }
wire! { struct QueueCopy { inos } }
wire! { struct Delegate { dir, known } }
wire! { struct DelegateEmpty { dirs, known } }
wire! { struct Delegated { attr, depth, delegation, watermark, level, numbers } }
wire! { struct Attr {
    ino, kind, mode, uid, gid, nlink, rdev, size, allocated, atime, mtime, ctime, btime, change, trunc_seq, flags,
    project, parent, has_xattr,
} }
wire! { struct PartReply { done, existing, attr } }
wire! { struct LockOwner { space, id } }
wire! { struct SetLock { ino, owner, start, end, op, pid, wait } without memory }
wire! { struct HeldLock { session, owner, start, end, write, pid } }
wire! { struct TxnId { coordinator, seq } }
wire! { enum Origin { 0 Fuse, 1 Journal, 2 Internal, } }
wire! { enum NewNode { 0 File, 1 Directory, 2 Symlink(target), 3 Special(kind, rdev), 4 External(file), } }
wire! { enum RenameMode { 0 Replace, 1 NoReplace, 2 Exchange, 3 Whiteout { uid, gid, no_replace }, } }
wire! { enum SetTime { 0 Now, 1 At(t), } }
wire! { enum LockSpace { 0 Posix, 1 Flock, } }
wire! { enum LockOp { 0 Read, 1 Write, 2 Unlock, } }
wire! { enum XattrMode { 0 Any, 1 Create, 2 Replace, } }
wire! { enum Piece { 0 Extent(e), 1 Inline { offset, bytes }, 2 Hole { offset, len }, } }
wire! { enum Source { 1 Object { id, home, skip }, 2 Inline { index, n, skip }, 3 Zero, 4 External { id, skip }, } }
/// The tags of operations are in the table of `types::ops`.
macro_rules! wire_writes {
    (Write { $($(#[$doc:meta])* $tag:literal $op:ident $row:tt)* } Read $reads:tt) => {
        wire! { enum Write { $($tag $op(x),)* } }
    };
}
fusefs_types::operations!(wire_writes);
wire! { enum WriteReply {
    0 Created { attr, existed, parent }, 1 Linked { attr, parent }, 2 Unlinked { ino, nlink, parent },
    3 Renamed { ino, replaced }, 4 Attr(a), 5 Committed(a), 6 Appended { offset, attr },
    7 Locked { attr } without quiet_ms, 8 LockBlocked(by), 9 WhitedOut { ino, replaced, whiteout },
    15 Copied { len, attr }, 16 Reserved { len, attr }, 50 Delegated(given), 51 DelegatedEmpty(all),
} }
wire! { enum TxnPart {
    0 Topology, 1 Remove { parent, name, child, kind }, 2 Insert { parent, name, child, kind, replace },
    3 MakeDirectory { near, parent, mode, uid, gid, depth, project } without default_acl, 4 AddLink { ino },
    5 DropLink { ino }, 6 RemoveDirectory { ino }, 7 Moved { ino, parent },
    8 Exchange { parent, name, had, child, kind }, 9 Whiteout { parent, name, child, kind, uid, gid },
    22 Discard { ino, parent, name, directory }, 23 Untrash { id, uid, parent },
    24 MakeFile { near, node, mode, uid, gid, project, default_acl },
    60 Supersede { ino, by },
} }

use fusefs_types::PartitionId;
use fusefs_types::ops::CommitFile;
newtype! { PartitionId, u64; }
impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        Put::u8(out, *self);
    }
    fn get(g: &mut Get<'_>) -> FsResult<Self> {
        g.u8()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Inode;

    /// Logs and checkpoints are full of them.
    #[test]
    fn operations_keep_the_tags_under_which_they_are_stored() {
        let (ino, parent, name, none) = (Ino(2), Ino(1), Name::new("n").unwrap(), Bytes::new());
        let owner = LockOwner { space: LockSpace::Posix, id: 0 };
        let (mode, masked, uid, gid) = (0o644, 0o22, 1, 1);
        let entry = Unlink { parent, name: name.clone(), directory: false };
        let writes = [
            Write::Create(Create {
                parent,
                name: name.clone(),
                node: NewNode::File,
                mode,
                masked,
                uid,
                gid,
                exclusive: true,
            }),
            Write::Link(Link { ino, parent, name: name.clone() }),
            Write::Unlink(entry.clone()),
            Write::Rename(Rename {
                parent,
                name: name.clone(),
                new_parent: parent,
                new_name: name,
                mode: RenameMode::Replace,
            }),
            Write::SetAttr(SetAttr::default()),
            Write::Commit(Commit { files: Vec::new() }),
            Write::Append(Append::new(ino, Vec::new(), 0)),
            Write::SetXattr(SetXattr {
                ino,
                name: none.clone(),
                value: none.clone(),
                mode: XattrMode::Any,
                kill_set_gid: false,
            }),
            Write::RemoveXattr(RemoveXattr { ino, name: none }),
            Write::SetLock(SetLock {
                ino,
                owner,
                start: 0,
                end: 0,
                op: LockOp::Read,
                pid: 1,
                wait: false,
                memory: Default::default(),
            }),
            Write::Tmpfile(Tmpfile { parent, mode, masked, uid, gid }),
            Write::CopyRange(CopyRange { ino, offset: 0, from: ino, skip: 0, len: 0 }),
            Write::Reserve(Reserve { ino, offset: 0, len: 0, keep_size: false }),
            Write::Untrash(Untrash { id: RemovedId::default(), uid: 0, to: None }),
            Write::SetAtimes(SetAtimes { times: Vec::new() }),
            Write::Delegate(Delegate { dir: ino, known: 0 }),
            Write::DelegateEmpty(DelegateEmpty { dirs: vec![ino], known: 1 }),
            Write::Supersede(Supersede { ino, entry, expected: ExternalId(1), by: None, term: 0 }),
            Write::QueueCopy(QueueCopy { inos: vec![ino] }),
        ];
        for (write, tag) in writes.iter().zip((0u8..=10).chain([16, 17, 23, 35, 50, 51, 60, 61])) {
            let mut stored = Vec::new();
            write.put(&mut stored);
            assert_eq!(stored[0], tag, "{write:?}");
        }
    }

    #[test]
    fn answers_differ_in_all_but_what_a_client_cannot_know() {
        let attr = Inode::new(FileKind::Directory, 0o755, 1, 1, Hlc(5)).attr(Ino(2));
        let given = |attr| Delegated { attr, depth: 3, delegation: 4, watermark: 5, level: 6, numbers: vec![(7, 8)] };
        let print = |attr| reply_hash(&WriteReply::Delegated(given(attr)));
        assert_eq!(print(attr), print(Attr { atime: Time(9), ..attr }));
        assert_ne!(print(attr), print(Attr { mode: 0o700, ..attr }));
        assert_ne!(print(attr), reply_hash(&WriteReply::Attr(attr)));
        let unlinked = |ino, nlink| reply_hash(&WriteReply::Unlinked { ino: Ino(ino), nlink, parent: attr });
        assert_eq!(unlinked(7, 1), unlinked(7, 0));
        assert_ne!(unlinked(7, 1), unlinked(8, 1));
    }
}
