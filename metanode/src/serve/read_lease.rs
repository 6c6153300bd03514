//! A read that asks for a read lease, and the files that it opens ahead (PROTOCOL 99 to 102).

use crate::{
    node::Metanode,
    replica::{Replica, machine::DeferredReadReply},
};
use fusefs_types::{
    FileKind, Ino, PartitionId, SessionId, Source,
    ops::{Envelope, Read, ReadLeaseGrant, ReadReply, Refusal},
    read_lease::ReadLeaseRequest,
};
use futures::future::BoxFuture;
use std::sync::{Arc, atomic::Ordering};

/// The inline bytes that the reply to a sibling's open will have. None: it is no file with a name.
fn inline_bytes(reply: &DeferredReadReply) -> Option<u64> {
    let (attr, extents) = match &reply.reply {
        ReadReply::Attr(attr) => (attr, &[][..]),
        ReadReply::Extents { attr, extents, .. } => (attr, &extents[..]),
        _ => return None,
    };
    let inline = extents.iter().filter(|extent| matches!(extent.source, Source::Inline { .. }));
    (attr.kind == FileKind::Regular && attr.nlink > 0).then(|| inline.map(|extent| extent.len).sum())
}

/// The inodes that a read names. The directory of an open may be in another partition.
fn inodes_of_read(read: &Read) -> Vec<Ino> {
    match read {
        Read::Open { ino, name: Some((dir, _)), .. } => vec![*ino, *dir],
        _ => vec![read.route().ino],
    }
}

/// The inodes whose attributes a reply adds to those.
fn inodes_of_reply(reply: &ReadReply) -> Vec<Ino> {
    match reply {
        ReadReply::Attr(attr) | ReadReply::Extents { attr, .. } | ReadReply::Entry { attr: Some(attr), .. } => {
            vec![attr.ino]
        }
        ReadReply::Attrs { others, .. } => others.iter().map(|attr| attr.ino).collect(),
        ReadReply::Entries { entries, .. } => entries.iter().filter_map(|entry| Some(entry.attr?.ino)).collect(),
        _ => Vec::new(),
    }
}

impl Metanode {
    /// Serves the read as usual. The reply has a lease if one was available before, and nothing changed meanwhile. A
    /// narrow lease is granted afterwards, because it depends on the reply.
    pub(super) fn read_with_lease<'a>(
        self: &'a Arc<Self>,
        replica: &'a Replica,
        (envelope, session): (Envelope, SessionId),
        read: Read,
        request: ReadLeaseRequest,
    ) -> BoxFuture<'a, Result<ReadReply, Refusal>> {
        Box::pin(async move {
            // Tenants that are confined to directories of one volume must not delay each other with every change.
            let is_confined = !self.limits(&envelope).part.is_empty();
            let token = envelope.token;
            let full = if is_confined { None } else { replica.lease_reads(session, token) };
            let wants_narrow = full.is_none() && request.accepts_narrow;
            let offer = if wants_narrow { replica.offer_narrow_lease(session) } else { None };
            let mut inos = if offer.is_some() { inodes_of_read(&read) } else { Vec::new() };
            let (order, file) = (envelope.order, matches!(read, Read::Open { .. }).then(|| read.route().ino));
            let reply = self.read(envelope, PartitionId(0), read).await?;
            let Some(position) = full.map(|(_, position)| position).or(offer) else { return Ok(reply) };
            let mut opened = Vec::new();
            let has_name = matches!(&reply, ReadReply::Attr(attr) | ReadReply::Extents { attr, .. } if attr.nlink > 0);
            if let Some(ino) = file.filter(|_| has_name) {
                replica.open_files.lock().note_kept(session, ino);
                opened = self.open_siblings(replica, (session, order), &request).await?;
            }
            let lease = if let Some((lease_ms, _)) = full {
                (replica.change_position() == Some(position)).then_some((lease_ms, None))
            } else {
                inos.extend(opened.iter().chain([&reply]).flat_map(inodes_of_reply));
                let narrow = replica.lease_narrowly((session, token), position, &inos);
                narrow.map(|(lease_ms, scope)| (lease_ms, Some(scope)))
            };
            let Some((lease_ms, narrow)) = lease else { return Ok(reply) };
            let changes = replica.changes_between(request.since, position);
            Ok(ReadReply::Leased(Box::new(reply), ReadLeaseGrant { lease_ms, position, changes, opened, narrow }))
        })
    }

    /// Opens those that can be opened at once and fit the reply. The client reports the others as closed.
    async fn open_siblings(
        &self,
        replica: &Replica,
        (session, order): (SessionId, u64),
        request: &ReadLeaseRequest,
    ) -> Result<Vec<ReadReply>, Refusal> {
        let (mut replies, mut room, mut stir) = (Vec::new(), request.sibling_bytes, None);
        for sibling in &request.siblings {
            // Into the table first, as for any open.
            let Ok(opened) = replica.open_files.lock().open(session, sibling.ino, order) else { continue };
            stir = stir.max(opened.stir);
            let reply = replica.group.read(|m| m.read(session, &sibling.open())).ok();
            match reply.as_ref().and_then(inline_bytes).and_then(|bytes| room.checked_sub(bytes)) {
                Some(left) => {
                    room = left;
                    replica.open_files.lock().note_kept(session, sibling.ino);
                    replies.extend(reply);
                }
                None if opened.known => {}
                None => replica.open_files.lock().refused(session, sibling.ino, order, opened.times),
            }
        }
        replica.stir(session, stir).await?;
        replica.counters.opened_ahead.fetch_add(replies.len() as u64, Ordering::Relaxed);
        let load = move || replies.into_iter().filter_map(|reply| reply.load().ok()).collect::<Vec<_>>();
        Ok(if room == request.sibling_bytes { load() } else { self.aside(load).await? })
    }
}
