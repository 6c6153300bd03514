//! Creates and refreshes single files.

use crate::{
    allowance::Allowance,
    order::{ImportObserver, ImportOrder, ImportResult, KeyOutcome},
    session::{ImportSession, PristineFile},
};
use fusefs_types::{
    Attr, FileKind, FsError, Ino, Name,
    external::{ExternalFile, ExternalObject},
    ops::{Create, NewNode, Write, WriteReply},
    quota::Amount,
};

/// The reason for a key `a` beside `a/b`.
pub(crate) const IS_DIRECTORY: &str = "a directory has its name";

/// The volume, as one import changes it.
pub(crate) struct ImportTarget<'a> {
    pub session: &'a ImportSession,
    pub order: &'a ImportOrder,
    pub observer: ImportObserver<'a>,
    pub allowance: Allowance,
}

impl ImportTarget<'_> {
    pub async fn create(&self, dir: &Attr, name: &Name, node: NewNode) -> ImportResult<Attr> {
        let ((uid, gid), mode) = (self.order.owner.unwrap_or((dir.uid, dir.gid)), self.order.mode);
        let (mode, bytes) = match &node {
            NewNode::External(file) => (mode, file.object.size),
            _ => (mode | (mode & 0o444) >> 2, 0),
        };
        let gid = if dir.mode & 0o2000 == 0 { gid } else { dir.gid };
        self.allowance.take(&self.session.meta, (dir.project, uid, gid), Amount { bytes, inodes: 1 }).await?;
        let create = Create { parent: dir.ino, name: name.clone(), node, mode, masked: 0, uid, gid, exclusive: true };
        match self.session.meta.write_internal(Write::Create(create)).await? {
            WriteReply::Created { attr, .. } => Ok(attr),
            _ => Err(FsError::Io.into()),
        }
    }

    pub async fn remove(&self, file: PristineFile) -> ImportResult<()> {
        if self.order.is_dry_run { Ok(()) } else { Ok(self.session.supersede(file, None).await?) }
    }

    /// `is_new`: this import has made the directory, so the name is most likely free.
    pub async fn put(
        &self,
        (dir, is_new): (&Attr, bool),
        name: &Name,
        file: &ExternalFile,
    ) -> ImportResult<KeyOutcome> {
        match if is_new { None } else { self.session.lookup(dir.ino, name).await? } {
            Some((ino, FileKind::Regular)) => return self.refresh((dir.ino, name, ino), file).await,
            Some((_, FileKind::Directory)) => return Ok(KeyOutcome::Skipped(IS_DIRECTORY)),
            Some(_) => return Ok(KeyOutcome::Kept),
            None if self.order.is_dry_run => {}
            None => _ = self.create(dir, name, NewNode::External(Box::new(file.clone()))).await?,
        }
        Ok(KeyOutcome::Created(file.object.size))
    }

    async fn refresh(&self, entry: (Ino, &Name, Ino), file: &ExternalFile) -> ImportResult<KeyOutcome> {
        let new = &file.object;
        let old = self.session.pristine(entry, (&new.source, &new.key)).await?;
        // A listing without versions does not unpin a file.
        let is_same = |old: &ExternalObject| {
            old == new || (new.version.is_empty() && (&old.etag, old.size) == (&new.etag, new.size))
        };
        if old.as_ref().is_some_and(|old| is_same(&old.object)) {
            return Ok(KeyOutcome::Unchanged);
        }
        let attr = self.session.attr(entry.2).await?;
        let Some(old) = old else {
            let is_copy = (attr.size, attr.mtime) == (new.size, file.mtime);
            return Ok(if is_copy { KeyOutcome::Unchanged } else { KeyOutcome::Kept });
        };
        if !self.order.is_dry_run {
            let growth = Amount { bytes: new.size.saturating_sub(attr.size), inodes: 0 };
            self.allowance.take(&self.session.meta, (attr.project, attr.uid, attr.gid), growth).await?;
            self.session.supersede(old, Some(file.clone())).await?;
        }
        Ok(KeyOutcome::Replaced(new.size))
    }
}
