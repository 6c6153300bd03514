//! Lookup and open in one RPC, for a name that is replaced faster than its client can send two.

use crate::node::Metanode;
use fusefs_types::{
    FsError, Ino, Name, PartitionId, SessionId,
    ops::{Envelope, Read, ReadReply, Refusal},
};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Inodes under one name that a request tries to open.
const TRIES_MAX: usize = 16;

impl Metanode {
    /// Opens an inode that had the name during the request. NotFound: none has it, or each was freed too soon.
    pub(super) fn open_entry<'a>(
        self: &'a Arc<Self>,
        envelope: &'a Envelope,
        session: SessionId,
        (parent, name): &'a (Ino, Name),
    ) -> BoxFuture<'a, Result<ReadReply, Refusal>> {
        Box::pin(async move {
            let asker = Envelope { session, token: envelope.token, order: envelope.order, ..Envelope::default() };
            for _ in 0..TRIES_MAX {
                let lookup = Read::Lookup { parent: *parent, name: name.clone(), lease: false };
                let found = self.read(envelope.clone(), PartitionId(0), lookup).await?;
                let ReadReply::Entry { entry: Some((ino, _)), .. } = found else { break };
                let open = Read::Open { ino, write: false, name: None, beyond: None };
                match self.ask_as(envelope.volume, &asker, &open).await {
                    Err(FsError::NotFound) => {}
                    opened => return Ok(opened?),
                }
            }
            Err(FsError::NotFound.into())
        })
    }
}
