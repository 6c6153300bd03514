//! File handles, attributes and errors as NFS 3 has them (RFC 1813).

use crate::vfs::Change;
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, Time, auth::same_bytes, ops::SetTime, users::MountUsers};
use nfs3_types::{
    nfs3::{
        Nfs3Option, fattr3, ftype3, nfs_fh3, nfsstat3, nfstime3, post_op_attr, sattr3, set_atime, set_mtime, specdata3,
        wcc_attr, wcc_data,
    },
    xdr_codec::{Opaque, Pack, Unpack},
};

/// A file `._NAME` that is kept with NAME, its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SidecarId {
    pub owner: Ino,
    pub dir: Ino,
}

impl SidecarId {
    /// Its inode number, from the end of the numbers, which no volume reaches.
    pub(super) fn number(self) -> Ino {
        Ino(!self.owner.0)
    }
}

/// How one mount names and shows inodes. A handle is the mount's secret and the inode's number.
#[derive(Clone, Copy)]
pub(super) struct Handles {
    pub secret: u128,
    pub users: MountUsers,
}

impl Handles {
    pub(super) fn of(&self, ino: Ino) -> nfs_fh3 {
        nfs_fh3 { data: Opaque::owned([&self.secret.to_be_bytes()[..], &ino.0.to_be_bytes()].concat()) }
    }

    /// Stale: it is no handle of this mount.
    pub(super) fn ino(&self, handle: &[u8]) -> FsResult<Ino> {
        let (secret, number) = handle.split_last_chunk().ok_or(FsError::Stale)?;
        same_bytes(secret, &self.secret.to_be_bytes()).then(|| Ino(u64::from_be_bytes(*number))).ok_or(FsError::Stale)
    }

    /// The handle of a sidecar has its owner and its directory.
    pub(super) fn of_sidecar(&self, id: SidecarId) -> nfs_fh3 {
        nfs_fh3 { data: Opaque::owned([&self.of(id.owner).data[..], &id.dir.0.to_be_bytes()].concat()) }
    }

    pub(super) fn sidecar(&self, handle: &[u8]) -> Option<SidecarId> {
        let (owner, dir) = handle.split_last_chunk()?;
        Some(SidecarId { owner: self.ino(owner).ok()?, dir: Ino(u64::from_be_bytes(*dir)) })
    }

    pub(super) fn attributes(&self, attr: &Attr) -> fattr3 {
        let attr = self.users.shown(attr);
        fattr3 {
            type_: kind(attr.kind),
            mode: attr.mode.into(),
            nlink: attr.nlink,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            used: attr.allocated,
            rdev: device_parts(attr.rdev),
            fsid: 1,
            fileid: attr.ino.0,
            atime: time(attr.atime),
            mtime: time(attr.mtime),
            ctime: time(attr.ctime),
        }
    }

    /// The attributes after an operation, if they are known.
    pub(super) fn after(&self, attr: Option<Attr>) -> post_op_attr {
        attr.map_or(Nfs3Option::None, |attr| Nfs3Option::Some(self.attributes(&attr)))
    }

    /// The same for a change. The client keeps its cache of a file if `before` is what it has seen last.
    pub(super) fn changed(&self, before: Option<Attr>, after: Option<Attr>) -> wcc_data {
        let brief = |a: Attr| Nfs3Option::Some(wcc_attr { size: a.size, mtime: time(a.mtime), ctime: time(a.ctime) });
        wcc_data { before: before.map_or(Nfs3Option::None, brief), after: self.after(after) }
    }
}

fn kind(kind: FileKind) -> ftype3 {
    match kind {
        FileKind::Regular => ftype3::NF3REG,
        FileKind::Directory => ftype3::NF3DIR,
        FileKind::Symlink => ftype3::NF3LNK,
        FileKind::BlockDevice => ftype3::NF3BLK,
        FileKind::CharDevice => ftype3::NF3CHR,
        FileKind::Fifo => ftype3::NF3FIFO,
        FileKind::Socket => ftype3::NF3SOCK,
    }
}

/// Volumes store device numbers as Linux encodes them.
fn device_parts(rdev: u32) -> specdata3 {
    specdata3 { specdata1: rdev >> 8 & 0xfff, specdata2: rdev & 0xff | rdev >> 12 & 0xfff00 }
}

pub(super) fn device(parts: &specdata3) -> u32 {
    parts.specdata2 & 0xff | (parts.specdata1 & 0xfff) << 8 | (parts.specdata2 & 0xfff00) << 12
}

/// NFS 3 has no times before 1970 or after 2106.
pub(super) fn time(time: Time) -> nfstime3 {
    let (seconds, nseconds) = time.split();
    nfstime3 { seconds: seconds.clamp(0, u32::MAX.into()) as u32, nseconds }
}

pub(super) fn given<T: Pack + Unpack + Copy>(value: &Nfs3Option<T>) -> Option<T> {
    match value {
        Nfs3Option::Some(value) => Some(*value),
        Nfs3Option::None => None,
    }
}

pub(super) fn change(set: &sattr3) -> Change {
    let at = |time: &nfstime3| Some(SetTime::At(Time::join(time.seconds.into(), time.nseconds)));
    Change {
        mode: given(&set.mode).map(|mode| (mode & 0o7777) as u16),
        uid: given(&set.uid),
        gid: given(&set.gid),
        size: given(&set.size),
        atime: match &set.atime {
            set_atime::DONT_CHANGE => None,
            set_atime::SET_TO_SERVER_TIME => Some(SetTime::Now),
            set_atime::SET_TO_CLIENT_TIME(time) => at(time),
        },
        mtime: match &set.mtime {
            set_mtime::DONT_CHANGE => None,
            set_mtime::SET_TO_SERVER_TIME => Some(SetTime::Now),
            set_mtime::SET_TO_CLIENT_TIME(time) => at(time),
        },
    }
}

pub(super) fn status(error: FsError) -> nfsstat3 {
    use nfsstat3::*;
    match FsError::from_code(error.errno() as u16) {
        FsError::NotPermitted => NFS3ERR_PERM,
        FsError::NotFound => NFS3ERR_NOENT,
        FsError::NoSuchAddress => NFS3ERR_NXIO,
        FsError::AccessDenied => NFS3ERR_ACCES,
        FsError::Exists => NFS3ERR_EXIST,
        FsError::CrossDevice => NFS3ERR_XDEV,
        FsError::NotDirectory => NFS3ERR_NOTDIR,
        FsError::IsDirectory => NFS3ERR_ISDIR,
        FsError::Invalid | FsError::Loop => NFS3ERR_INVAL,
        FsError::FileTooBig => NFS3ERR_FBIG,
        FsError::NoSpace => NFS3ERR_NOSPC,
        FsError::ReadOnly => NFS3ERR_ROFS,
        FsError::TooManyLinks => NFS3ERR_MLINK,
        FsError::NameTooLong => NFS3ERR_NAMETOOLONG,
        FsError::NotEmpty => NFS3ERR_NOTEMPTY,
        FsError::Quota => NFS3ERR_DQUOT,
        FsError::Stale => NFS3ERR_STALE,
        FsError::NotSupported | FsError::NotImplemented => NFS3ERR_NOTSUPP,
        FsError::Range => NFS3ERR_TOOSMALL,
        _ => NFS3ERR_IO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_handles_with_the_secret_name_an_inode() {
        let [own, other] = [7, 8].map(|secret| Handles { secret, users: MountUsers::default() });
        let handle = own.of(Ino(42)).data;
        assert_eq!((own.ino(&handle), other.ino(&handle)), (Ok(Ino(42)), Err(FsError::Stale)));
        assert!((0..handle.len()).all(|len| own.ino(&handle[..len]).is_err()));
    }

    #[test]
    fn device_numbers_and_times_survive_where_they_fit() {
        let parts = device_parts(device(&specdata3 { specdata1: 259, specdata2: 70_000 }));
        assert_eq!((parts.specdata1, parts.specdata2), (259, 70_000));
        assert_eq!([-5, 5, 1 << 33].map(|seconds| time(Time::join(seconds, 0)).seconds), [0, 5, u32::MAX]);
    }
}
