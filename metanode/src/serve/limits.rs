//! What the secret of a session does not allow: any change under a publication for reading, and names outside of the
//! directory that a publication is for. Inodes are not confined: a client that knows the number of a file elsewhere in
//! the volume reaches it (`docs/LIMITS.md`).

use crate::node::Metanode;
use fusefs_types::{
    FsError, FsResult, Ino,
    auth::{Principal, SECRET_BYTES, SessionLimits},
    ops::{Envelope, Read, Refusal, Write},
    write_behind::{WriteBehindBatch, WriteBehindBody},
};
use std::sync::Arc;

/// What a sender may not change.
struct Bounds {
    read_only: bool,
    /// Directories above the one to which it is confined; None = it is not.
    above: Option<Arc<[Ino]>>,
}

impl Bounds {
    /// Errors: ReadOnly, AccessDenied.
    fn allow(&self, write: &Write) -> FsResult<()> {
        // Applications may lock what they read.
        if self.read_only && !matches!(write, Write::SetLock(_)) {
            return Err(FsError::ReadOnly);
        }
        let Some(above) = &self.above else { return Ok(()) };
        let target = if let Write::Rename(rename) = write { Some(rename.new_parent) } else { None };
        // It does not see what is in the trash, either.
        let untrashes = matches!(write, Write::Untrash(_) | Write::Supersede(_));
        let outside = untrashes || above.contains(&write.route().ino) || target.is_some_and(|dir| above.contains(&dir));
        if outside { Err(FsError::AccessDenied) } else { Ok(()) }
    }
}

impl Metanode {
    /// Limits of the sender. What has a wrong credential is refused later.
    pub(super) fn limits(&self, envelope: &Envelope) -> SessionLimits {
        if envelope.credential.len() <= SECRET_BYTES {
            return SessionLimits::default(); // most sessions have none: no second look at their secret
        }
        match self.tokens.authenticate(envelope) {
            Ok(Principal::Session(..)) => SessionLimits::in_secret(&envelope.credential),
            Ok(Principal::Cluster) | Err(_) => SessionLimits::default(),
        }
    }

    async fn bounds(self: &Arc<Self>, envelope: &Envelope) -> Bounds {
        let SessionLimits { read_only, part } = self.limits(envelope);
        let above = if part.is_empty() { None } else { Some(self.above(envelope.volume, &part).await) };
        Bounds { read_only, above }
    }

    /// Refuses a change that the sender may not make. Errors: ReadOnly, AccessDenied.
    pub(super) async fn may_change(self: &Arc<Self>, envelope: &Envelope, write: &Write) -> Result<(), Refusal> {
        self.bounds(envelope).await.allow(write).map_err(Refusal::from)
    }

    /// Refuses write-behind operations that the sender may not make.
    pub(super) async fn may_have_changed(
        self: &Arc<Self>,
        envelope: &Envelope,
        batch: &WriteBehindBatch,
    ) -> Result<(), Refusal> {
        let bounds = self.bounds(envelope).await;
        for op in &batch.ops {
            if let WriteBehindBody::Write(write) = &op.body {
                bounds.allow(write)?;
            }
        }
        Ok(())
    }

    /// Refuses names that the sender may not see: above its directory only those on the way there. Errors:
    /// AccessDenied.
    pub(super) async fn may_see(self: &Arc<Self>, envelope: &Envelope, read: &Read) -> Result<(), Refusal> {
        let (dir, name) = match read.without_lease() {
            Read::Lookup { parent, name, .. } => (*parent, Some(name)),
            Read::ReadDir { ino, .. } => (*ino, None),
            Read::LeaseEntries { entries, .. } if !self.limits(envelope).part.is_empty() => {
                let above = self.above(envelope.volume, &self.limits(envelope).part).await;
                let is_below = entries.iter().all(|(dir, ..)| !above.contains(dir));
                return if is_below { Ok(()) } else { Err(FsError::AccessDenied.into()) };
            }
            // The trash is that of the whole volume.
            Read::ListTrash { .. } | Read::Externals { .. } if !self.limits(envelope).part.is_empty() => {
                return Err(FsError::AccessDenied.into());
            }
            _ => return Ok(()),
        };
        let limits = self.limits(envelope);
        if limits.part.is_empty() {
            return Ok(());
        }
        let above = self.above(envelope.volume, &limits.part).await;
        let Some(depth) = above.iter().position(|ino| *ino == dir) else { return Ok(()) };
        let next = limits.part.split('/').nth(depth).map(str::as_bytes);
        let on_the_way = name.is_some_and(|name| next == Some(&name.bytes()[..]));
        if on_the_way { Ok(()) } else { Err(FsError::AccessDenied.into()) }
    }
}
