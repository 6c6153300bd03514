//! Creates and refreshes single files.

use crate::{
    allowance::Allowance,
    evictions::EvictionWait,
    request::{ImportObserver, ImportRequest, ImportResult, KeyOutcome},
    s3fs::S3fsMetadata,
    session::{ImportSession, PristineFile},
};
use bytes::Bytes;
use fusefs_data_path::object::source::ListedObject;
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
    pub request: &'a ImportRequest,
    pub observer: ImportObserver<'a>,
    pub allowance: Allowance,
    pub evictions: EvictionWait<'a>,
}

impl ImportTarget<'_> {
    /// `recorded` takes precedence over the request's owner and mode.
    pub async fn create(
        &self,
        dir: &Attr,
        name: &Name,
        node: NewNode,
        recorded: Option<S3fsMetadata>,
    ) -> ImportResult<Attr> {
        let ((uid, gid), mode) = (self.request.owner.unwrap_or((dir.uid, dir.gid)), self.request.mode);
        let (mode, bytes) = match &node {
            NewNode::External(file) => (mode, file.object.size),
            _ => (mode | (mode & 0o444) >> 2, 0),
        };
        let gid = if dir.mode & 0o2000 == 0 { gid } else { dir.gid };
        let (mode, uid, gid) =
            recorded.map_or((mode, uid, gid), |x| (x.mode, x.uid.unwrap_or(uid), x.gid.unwrap_or(gid)));
        self.allowance.take(&self.session.meta, (dir.project, uid, gid), Amount { bytes, inodes: 1 }).await?;
        let create = Create { parent: dir.ino, name: name.clone(), node, mode, masked: 0, uid, gid, exclusive: true };
        let WriteReply::Created { mut attr, .. } = self.session.meta.write_internal(Write::Create(create)).await?
        else {
            return Err(FsError::Io.into());
        };
        // A create takes no time, and its directory may impose a group or an ACL.
        self.apply(&mut attr, recorded).await?;
        Ok(attr)
    }

    /// Gives an inode the recorded attributes. Returns whether it had others.
    pub async fn apply(&self, attr: &mut Attr, recorded: Option<S3fsMetadata>) -> ImportResult<bool> {
        let Some(change) = recorded.and_then(|recorded| recorded.change_of(attr)) else { return Ok(false) };
        attr.mode = change.mode.unwrap_or(attr.mode);
        (attr.uid, attr.gid) = (change.uid.unwrap_or(attr.uid), change.gid.unwrap_or(attr.gid));
        if !self.request.is_dry_run {
            self.session.set_attr(change).await?;
        }
        Ok(true)
    }

    pub async fn remove(&self, file: &PristineFile) -> ImportResult<()> {
        if self.request.is_dry_run { Ok(()) } else { self.supersede(file, None).await }
    }

    async fn supersede(&self, old: &PristineFile, by: Option<&ExternalFile>) -> ImportResult<()> {
        loop {
            match self.session.supersede(old, by).await {
                Err(FsError::InUse) if self.evictions.is_pending().await => {}
                done => return Ok(done?),
            }
        }
    }

    /// `is_new`: this import has made the directory, so the name is most likely free.
    pub async fn put(
        &self,
        (dir, is_new): (&Attr, bool),
        name: &Name,
        file: &ExternalFile,
        recorded: Option<S3fsMetadata>,
    ) -> ImportResult<KeyOutcome> {
        match if is_new { None } else { self.session.lookup(dir.ino, name).await? } {
            Some((ino, FileKind::Regular)) => return self.refresh((dir.ino, name, ino), file, recorded).await,
            Some((_, FileKind::Directory)) => return Ok(KeyOutcome::Skipped(IS_DIRECTORY)),
            Some(_) => return Ok(KeyOutcome::Kept),
            None if self.request.is_dry_run => {}
            None => _ = self.create(dir, name, NewNode::External(Box::new(file.clone())), recorded).await?,
        }
        Ok(KeyOutcome::Created(file.object.size))
    }

    /// A link does not remember its key, so one with another target is the user's.
    pub async fn put_link(
        &self,
        (dir, name): (&Attr, &Name),
        (object, target): (&ExternalObject, &Bytes),
        recorded: Option<S3fsMetadata>,
    ) -> ImportResult<KeyOutcome> {
        let outcome = match self.session.lookup(dir.ino, name).await? {
            None => KeyOutcome::Created(0),
            Some((ino, FileKind::Symlink)) if self.session.link_target(ino).await? == *target => {
                let has_changed = self.apply(&mut self.session.attr(ino).await?, recorded).await?;
                return Ok(if has_changed { KeyOutcome::Replaced(0) } else { KeyOutcome::Unchanged });
            }
            Some((ino, FileKind::Regular)) => {
                let old = self.session.pristine((dir.ino, name, ino), (&object.source, &object.key)).await?;
                let Some(old) = old else { return Ok(KeyOutcome::Kept) };
                self.remove(&old).await?;
                KeyOutcome::Replaced(0)
            }
            Some((_, FileKind::Directory)) => return Ok(KeyOutcome::Skipped(IS_DIRECTORY)),
            Some(_) => return Ok(KeyOutcome::Kept),
        };
        if !self.request.is_dry_run {
            self.create(dir, name, NewNode::Symlink(target.clone()), recorded).await?;
        }
        Ok(outcome)
    }

    /// Whether the name is a copy of the object that an earlier import made without applying `recorded`. A copy does
    /// not remember its key, so it is recognised by size and time, which is too little to change or remove it.
    pub async fn is_copy_without(
        &self,
        (dir, name): (&Attr, &Name),
        listed: &ListedObject,
        recorded: S3fsMetadata,
    ) -> ImportResult<bool> {
        let Some((ino, FileKind::Regular)) = self.session.lookup(dir.ino, name).await? else { return Ok(false) };
        let attr = self.session.attr(ino).await?;
        let differs = recorded.kind != attr.kind || recorded.change_of(&attr).is_some();
        Ok(differs && (attr.size, attr.mtime) == (listed.object.size, listed.mtime))
    }

    async fn refresh(
        &self,
        entry: (Ino, &Name, Ino),
        file: &ExternalFile,
        recorded: Option<S3fsMetadata>,
    ) -> ImportResult<KeyOutcome> {
        let new = &file.object;
        let old = self.session.pristine(entry, (&new.source, &new.key)).await?;
        // A listing without versions does not unpin a file.
        let is_same = |old: &ExternalObject| {
            old == new || (new.version.is_empty() && (&old.etag, old.size) == (&new.etag, new.size))
        };
        if old.as_ref().is_some_and(|old| is_same(&old.object)) {
            let has_changed =
                recorded.is_some() && self.apply(&mut self.session.attr(entry.2).await?, recorded).await?;
            return Ok(if has_changed { KeyOutcome::Replaced(0) } else { KeyOutcome::Unchanged });
        }
        let mut attr = self.session.attr(entry.2).await?;
        let Some(old) = old else {
            let is_copy = (attr.size, attr.mtime) == (new.size, file.mtime);
            return Ok(if is_copy { KeyOutcome::Unchanged } else { KeyOutcome::Kept });
        };
        if !self.request.is_dry_run {
            // The new inode inherits them, so the new content is never open to those who could read the old one.
            self.apply(&mut attr, recorded.map(|recorded| S3fsMetadata { mtime: None, ..recorded })).await?;
            let growth = Amount { bytes: new.size.saturating_sub(attr.size), inodes: 0 };
            self.allowance.take(&self.session.meta, (attr.project, attr.uid, attr.gid), growth).await?;
            self.supersede(&old, Some(file)).await?;
        }
        Ok(KeyOutcome::Replaced(new.size))
    }
}
