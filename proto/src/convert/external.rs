//! Imported files.

use super::{
    common::{from_id128, id128, list},
    data::from_name,
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsResult, Ino, Time,
    external::{EXTERNAL_FILES_MAX, ExternalFile, ExternalId, ExternalObject, ExternalUse},
    ops::{ReadReply, Supersede, Unlink},
};

pub(super) fn file(x: &ExternalFile) -> pb::ExternalFile {
    pb::ExternalFile { object: x.object.encode().into(), mtime: x.mtime.0 }
}

pub(super) fn from_file(x: &pb::ExternalFile) -> FsResult<Box<ExternalFile>> {
    Ok(Box::new(ExternalFile { object: ExternalObject::decode(&x.object)?, mtime: Time(x.mtime) }))
}

pub(super) fn from_files(inos: Vec<u64>) -> FsResult<Vec<Ino>> {
    list(inos, EXTERNAL_FILES_MAX, |ino| Ok(Ino(ino)))
}

pub(super) fn supersede(x: &Supersede) -> pb::Supersede {
    let (parent, name, by) = (x.entry.parent.0, x.entry.name.bytes().clone(), x.by.as_deref().map(file));
    pb::Supersede { ino: x.ino.0, parent, name, expected: id128(x.expected.0), by, term: x.term }
}

pub(super) fn from_supersede(x: pb::Supersede) -> FsResult<Supersede> {
    let entry = Unlink { parent: Ino(x.parent), name: from_name(x.name)?, directory: false };
    let by = x.by.as_ref().map(from_file).transpose()?;
    Ok(Supersede { ino: Ino(x.ino), entry, expected: ExternalId(from_id128(x.expected)), by, term: x.term })
}

pub(super) fn uses(all: &[ExternalUse], next: Option<(Ino, u64)>) -> pb::ExternalUses {
    let one = |x: &ExternalUse| pb::ExternalUse {
        ino: x.ino.0,
        object: x.object.encode().into(),
        bytes: x.bytes,
        queued: x.is_queued,
    };
    let next = next.map(|(ino, offset)| pb::FileOffset { ino: ino.0, offset });
    pb::ExternalUses { uses: all.iter().map(one).collect(), next }
}

pub(super) fn from_uses(all: pb::ExternalUses) -> FsResult<ReadReply> {
    let one = |x: pb::ExternalUse| {
        let object = ExternalObject::decode(&x.object)?;
        Ok(ExternalUse { ino: Ino(x.ino), object, bytes: x.bytes, is_queued: x.queued })
    };
    let next = all.next.map(|at| (Ino(at.ino), at.offset));
    Ok(ReadReply::Externals { uses: list(all.uses, EXTERNAL_FILES_MAX, one)?, next })
}
