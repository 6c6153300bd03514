//! Sources and imported files.

use super::Make;
use fusefs_types::{
    Extent, FamilyId, Source,
    cluster::{SourceCall, SourceRecord, SourceStatus, StoreSts},
    external::{ExternalFile, ExternalObject, ExternalUse},
    ops::{Create, NewNode, QueueCopy, ReadReply, Supersede, Unlink, Write},
};

impl Make {
    fn external(&mut self) -> ExternalObject {
        let (key, etag) = (format!("a/b{}", self.text()), format!("e{}", self.text()));
        ExternalObject { source: self.text(), key, size: self.raw() >> 8, etag, version: self.text() }
    }
    pub(super) fn external_file(&mut self) -> Box<ExternalFile> {
        Box::new(ExternalFile { object: self.external(), mtime: self.time() })
    }
    pub(super) fn import_write(&mut self, variant: usize) -> Write {
        match variant {
            0 => Write::Create(Create { node: NewNode::External(self.external_file()), ..self.create() }),
            1 => Write::Supersede(Supersede {
                ino: self.ino(),
                entry: Unlink { parent: self.ino(), name: self.name(), directory: false },
                expected: self.external().id(),
                by: self.maybe(Make::external_file),
                term: self.u64(),
            }),
            _ => Write::QueueCopy(QueueCopy { inos: vec![self.ino(), self.ino()] }),
        }
    }
    pub(super) fn import_reply(&mut self, variant: usize) -> ReadReply {
        if variant == 0 {
            let one =
                |m: &mut Make| ExternalUse { ino: m.ino(), object: m.external(), bytes: m.u64(), is_queued: m.bool() };
            return ReadReply::Externals { uses: self.some(3, one), next: self.maybe(|m| (m.ino(), m.u64())) };
        }
        let object = self.external();
        let extent = Extent { source: Source::External { id: object.id(), skip: self.raw() >> 8 }, ..self.extent() };
        let inline = vec![(0, object.encode().into())];
        ReadReply::Extents { attr: self.attr(), extents: vec![extent], inline, end: self.u64() }
    }
    fn source(&mut self) -> SourceRecord {
        let sts = self.maybe(|m| StoreSts { endpoint: m.text(), role: m.text() });
        SourceRecord { place: self.store(), sts, is_anonymous: self.bool() }
    }
    pub(super) fn source_status(&mut self) -> SourceStatus {
        let families = self.some(2, |m| FamilyId(m.u64()));
        SourceStatus {
            record: self.source(),
            families,
            stores: self.some(2, Make::text),
            unsaved: self.some(2, Make::text),
        }
    }
    pub(super) fn source_call(&mut self) -> SourceCall {
        match self.below(6) {
            0 => SourceCall::Add(self.source()),
            1 => SourceCall::Remove(self.text(), self.some(2, |m| FamilyId(m.u64()))),
            2 => SourceCall::Access(self.text()),
            3 => SourceCall::Link(self.text(), self.volume()),
            4 => SourceCall::Finish(self.text(), self.volume()),
            _ => SourceCall::List,
        }
    }
}
