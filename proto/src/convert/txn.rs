//! Transactions between partitions, internal commands, and the raft-log payload of a partition.

use super::{
    check,
    common::{self, from_inos, inos, need},
    data::{self, from_name},
    external, make, ops, quota, trash, write_behind,
};
use crate::metanode::v1 as pb;
use bytes::Bytes;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, Mode, PartitionId, RootDir,
    command::{Body, Command},
    ops::{Caller, Envelope, Reply},
    txn::{Internal, PackedExtent, PartReply, Rest, TxnId, TxnMessage, TxnPart, TxnStep},
};
use prost::Message;

/// Transaction id to the wire.
pub fn txn_id(t: TxnId) -> pb::TxnId {
    pb::TxnId { coordinator: t.coordinator.0, seq: t.seq }
}

/// Transaction id from the wire.
pub fn from_txn_id(t: Option<pb::TxnId>) -> FsResult<TxnId> {
    let t = need(t)?;
    Ok(TxnId { coordinator: PartitionId(t.coordinator), seq: t.seq })
}

/// Part to the wire.
pub fn part(p: &TxnPart) -> pb::Part {
    use pb::part::Part as P;
    let one = |ino: &Ino| pb::InoPart { ino: ino.0 };
    let part = match p {
        TxnPart::Topology => P::Topology(pb::Empty {}),
        TxnPart::Remove { parent, name, child, kind } => P::Remove(pb::RemovePart {
            parent: parent.0,
            name: name.bytes().clone(),
            child: child.0,
            kind: data::kind(*kind),
        }),
        TxnPart::Insert { parent, name, child, kind, replace } => P::Insert(pb::InsertPart {
            parent: parent.0,
            name: name.bytes().clone(),
            child: child.0,
            kind: data::kind(*kind),
            replace: *replace,
        }),
        TxnPart::Exchange { parent, name, had, child, kind } => P::Exchange(pb::ExchangePart {
            parent: parent.0,
            name: name.bytes().clone(),
            had: had.0,
            child: child.0,
            kind: data::kind(*kind),
        }),
        TxnPart::Whiteout { parent, name, child, kind, uid, gid } => P::Whiteout(pb::WhiteoutPart {
            parent: parent.0,
            name: name.bytes().clone(),
            child: child.0,
            kind: data::kind(*kind),
            uid: *uid,
            gid: *gid,
        }),
        TxnPart::MakeDirectory { near, parent, mode, uid, gid, depth, project, default_acl } => {
            P::MakeDirectory(pb::MakeDirectoryPart {
                near: Some(common::range_key(*near)),
                parent: parent.0,
                mode: u32::from(*mode),
                uid: *uid,
                gid: *gid,
                depth: u32::from(*depth),
                project: *project,
                default_acl: default_acl.clone(),
            })
        }
        TxnPart::MakeFile { near, node, mode, uid, gid, project, default_acl } => P::MakeFile(pb::MakeFilePart {
            near: Some(common::range_key(*near)),
            node: make::node(node),
            mode: u32::from(*mode),
            uid: *uid,
            gid: *gid,
            project: *project,
            default_acl: default_acl.clone(),
        }),
        TxnPart::AddLink { ino } => P::AddLink(one(ino)),
        TxnPart::DropLink { ino } => P::DropLink(one(ino)),
        TxnPart::Supersede { ino, by } => {
            P::Supersede(pb::SupersedePart { ino: ino.0, by: by.as_deref().map(external::file) })
        }
        TxnPart::RemoveDirectory { ino } => P::RemoveDirectory(one(ino)),
        TxnPart::Moved { ino, parent } => P::Moved(pb::MovedPart { ino: ino.0, parent: parent.0 }),
        TxnPart::Discard { ino, parent, name, directory } => P::Discard(discard(*ino, *parent, name, *directory)),
        TxnPart::Untrash { id, uid, parent } => {
            P::Untrash(pb::UntrashPart { id: Some(trash::id(*id)), uid: *uid, parent: parent.0 })
        }
    };
    pb::Part { part: Some(part) }
}

fn discard(ino: Ino, parent: Ino, name: &fusefs_types::Name, directory: bool) -> pb::DiscardPart {
    pb::DiscardPart { ino: ino.0, parent: parent.0, name: name.bytes().clone(), directory }
}

/// Part from the wire.
pub fn from_part(p: pb::Part) -> FsResult<TxnPart> {
    use pb::part::Part as P;
    Ok(match p.part.ok_or(FsError::UpgradeNeeded)? {
        P::Topology(_) => TxnPart::Topology,
        P::Remove(r) => TxnPart::Remove {
            parent: Ino(r.parent),
            name: from_name(r.name)?,
            child: Ino(r.child),
            kind: data::from_kind(r.kind)?,
        },
        P::Insert(i) => TxnPart::Insert {
            parent: Ino(i.parent),
            name: from_name(i.name)?,
            child: Ino(i.child),
            kind: data::from_kind(i.kind)?,
            replace: i.replace,
        },
        P::Exchange(x) => TxnPart::Exchange {
            parent: Ino(x.parent),
            name: from_name(x.name)?,
            had: Ino(x.had),
            child: Ino(x.child),
            kind: data::from_kind(x.kind)?,
        },
        P::Whiteout(w) => TxnPart::Whiteout {
            parent: Ino(w.parent),
            name: from_name(w.name)?,
            child: Ino(w.child),
            kind: data::from_kind(w.kind)?,
            uid: w.uid,
            gid: w.gid,
        },
        P::MakeDirectory(m) => make::from_directory(m)?,
        P::MakeFile(m) => make::from_file(m)?,
        P::AddLink(i) => TxnPart::AddLink { ino: Ino(i.ino) },
        P::DropLink(i) => TxnPart::DropLink { ino: Ino(i.ino) },
        P::Supersede(x) => {
            TxnPart::Supersede { ino: Ino(x.ino), by: x.by.as_ref().map(external::from_file).transpose()? }
        }
        P::RemoveDirectory(i) => TxnPart::RemoveDirectory { ino: Ino(i.ino) },
        P::Moved(m) => TxnPart::Moved { ino: Ino(m.ino), parent: Ino(m.parent) },
        P::Discard(d) => TxnPart::Discard {
            ino: Ino(d.ino),
            parent: Ino(d.parent),
            name: from_name(d.name)?,
            directory: d.directory,
        },
        P::Untrash(r) => TxnPart::Untrash { id: trash::from_id(r.id)?, uid: r.uid, parent: Ino(r.parent) },
    })
}

/// Participant's reply to the wire.
pub fn part_reply(r: &PartReply) -> pb::PartReply {
    pb::PartReply {
        existing: r.existing.map(|(ino, kind)| pb::Child { ino: ino.0, kind: data::kind(kind) }),
        attr: r.attr.as_ref().map(data::attr),
        done: r.done,
    }
}

/// Participant's reply from the wire.
pub fn from_part_reply(r: pb::PartReply) -> FsResult<PartReply> {
    Ok(PartReply {
        done: r.done,
        existing: r.existing.map(ops::from_child).transpose()?,
        attr: r.attr.map(data::from_attr).transpose()?,
    })
}

/// Message between partitions to the wire.
pub fn txn_message(m: &TxnMessage) -> pb::TxnMessage {
    use pb::txn_message::Step as S;
    let step = match &m.step {
        TxnStep::Prepare(p) => S::Prepare(part(p)),
        TxnStep::Execute(p) => S::Execute(part(p)),
        TxnStep::Commit(p) => S::Commit(part(p)),
        TxnStep::Abort(key) => S::Abort(common::range_key(*key)),
        TxnStep::Enlist(ino, change) => S::Enlist(pb::Enlist { ino: ino.0, change: change.0 }),
    };
    pb::TxnMessage {
        txn: Some(txn_id(m.txn)),
        part: m.part,
        floor: m.floor,
        session: common::id128(m.session.0),
        step: Some(step),
        project: m.project,
    }
}

/// Message between partitions from the wire.
pub fn from_txn_message(m: pb::TxnMessage) -> FsResult<TxnMessage> {
    use pb::txn_message::Step as S;
    let step = match m.step.ok_or(FsError::UpgradeNeeded)? {
        S::Prepare(p) => TxnStep::Prepare(from_part(p)?),
        S::Execute(p) => TxnStep::Execute(from_part(p)?),
        S::Commit(p) => TxnStep::Commit(from_part(p)?),
        S::Abort(key) => TxnStep::Abort(common::from_range_key(Some(key))?),
        S::Enlist(e) => TxnStep::Enlist(Ino(e.ino), Hlc(e.change)),
    };
    let (txn, session) = (from_txn_id(m.txn)?, common::session(m.session));
    Ok(TxnMessage { txn, part: m.part, floor: m.floor, session, project: m.project, step })
}

/// Peer RPC to the wire.
pub fn peer_request(e: &Envelope, m: &TxnMessage) -> pb::PeerRequest {
    pb::PeerRequest { envelope: Some(common::envelope(e)), message: Some(txn_message(m)) }
}

/// Peer RPC from the wire.
pub fn from_peer_request(r: pb::PeerRequest) -> FsResult<(Envelope, TxnMessage)> {
    Ok((common::from_envelope(r.envelope)?, from_txn_message(need(r.message)?)?))
}

/// Reply of a peer RPC to the wire.
pub fn peer_response(r: &Reply<PartReply>) -> pb::PeerResponse {
    use pb::peer_response::Result as R;
    let result = match &r.result {
        Ok(reply) => R::Reply(part_reply(reply)),
        Err(refusal) => R::Refusal(common::refusal(refusal)),
    };
    pb::PeerResponse { head: Some(ops::head(r.head)), result: Some(result) }
}

/// Reply of a peer RPC from the wire.
pub fn from_peer_response(r: pb::PeerResponse) -> FsResult<Reply<PartReply>> {
    use pb::peer_response::Result as R;
    let result = match need(r.result)? {
        R::Reply(reply) => Ok(reply),
        R::Refusal(refusal) => Err(refusal),
    };
    ops::from_parts((r.head, result), from_part_reply)
}

fn caller(c: &Caller) -> pb::Caller {
    pb::Caller {
        session: common::id128(c.session.0),
        token: common::token(c.token),
        op: Some(common::op_id(c.op)),
        acks: c.acks.iter().map(common::ack).collect(),
    }
}

fn from_caller(c: Option<pb::Caller>) -> FsResult<Caller> {
    let c = need(c)?;
    Ok(Caller {
        session: common::session(c.session),
        token: common::from_token(c.token),
        op: common::from_op_id(need(c.op)?)?,
        acks: common::from_acks(c.acks)?,
    })
}

fn txn_prepared(txn: TxnId, part: u32, result: &Result<PartReply, FsError>) -> pb::TxnPrepared {
    use pb::txn_prepared::Result as R;
    let result = match result {
        Ok(reply) => R::Reply(part_reply(reply)),
        Err(e) => R::Code(common::code(*e)),
    };
    pb::TxnPrepared { txn: Some(txn_id(txn)), part, result: Some(result) }
}

fn from_txn_prepared(t: pb::TxnPrepared) -> FsResult<Internal> {
    use pb::txn_prepared::Result as R;
    let result = match t.result.ok_or(FsError::UpgradeNeeded)? {
        R::Reply(reply) => Ok(from_part_reply(reply)?),
        R::Code(code) => Err(common::from_code(code)),
    };
    Ok(Internal::TxnPrepared { txn: from_txn_id(t.txn)?, part: t.part, result })
}

fn rest(r: &Rest) -> pb::Rest {
    let held = r.held.as_deref().map(inos).unwrap_or_default();
    pb::Rest { session: common::id128(r.session.0), number: r.number, over: r.held.is_none(), held, order: r.order }
}

fn from_rest(r: pb::Rest) -> Rest {
    let held = (!r.over).then(|| from_inos(r.held));
    Rest { session: common::session(r.session), number: r.number, held, order: r.order }
}

fn packed(x: &PackedExtent) -> pb::PackedExtent {
    pb::PackedExtent { ino: x.ino.0, extent: Some(data::extent(&x.extent)) }
}

fn from_packed(x: pb::PackedExtent) -> FsResult<PackedExtent> {
    Ok(PackedExtent { ino: Ino(x.ino), extent: data::from_extent(need(x.extent)?)? })
}

/// Internal command to the wire.
pub fn internal(i: &Internal) -> pb::Internal {
    use pb::internal::Command as C;
    let session_token =
        |session: u128, token| pb::SessionToken { session: common::id128(session), token: common::token(token) };
    let command = match i {
        Internal::TermStart => C::TermStart(pb::Empty {}),
        Internal::Attach { session, token } => C::Attach(session_token(session.0, *token)),
        Internal::Fence { session, token } => C::Fence(session_token(session.0, *token)),
        Internal::EndSession { session, revoked } => {
            C::EndSession(pb::EndSession { session: common::id128(session.0), revoked: *revoked })
        }
        Internal::TxnBegin { caller: c, write, spill_to } => C::TxnBegin(pb::TxnBegin {
            caller: Some(caller(c)),
            write: Some(ops::write(write)),
            spill_to: spill_to.map(common::range_key),
        }),
        Internal::TxnPrepared { txn, part, result } => C::TxnPrepared(txn_prepared(*txn, *part, result)),
        Internal::TxnAncestry { txn, cycle } => {
            C::TxnAncestry(pb::TxnAncestry { txn: Some(txn_id(*txn)), cycle: *cycle })
        }
        Internal::TxnFinished { txn, part, reply } => {
            C::TxnFinished(pb::TxnFinished { txn: Some(txn_id(*txn)), part: *part, reply: Some(part_reply(reply)) })
        }
        Internal::Txn(m) => C::Txn(txn_message(m)),
        Internal::Pin { session, held, released } => {
            C::Pin(pb::Pin { session: common::id128(session.0), held: inos(held), released: inos(released) })
        }
        Internal::FreeOrphans { inos: list } => C::FreeOrphans(pb::Inos { inos: inos(list) }),
        Internal::FreeUnheld { inos: list, term } => C::FreeUnheld(pb::FreeUnheld { inos: inos(list), term: *term }),
        Internal::Rest { sessions } => C::Rest(pb::Rests { sessions: sessions.iter().map(rest).collect() }),
        Internal::Acknowledge { session, token, acks } => C::Acknowledge(pb::Acknowledge {
            session: common::id128(session.0),
            token: common::token(*token),
            acks: acks.iter().map(common::ack).collect(),
        }),
        Internal::ClearCovers { inos: list } => C::ClearCovers(pb::Inos { inos: inos(list) }),
        Internal::CopiesEnded { inos: x, begun } => C::CopiesEnded(pb::CopiesEnded { inos: inos(x), begun: begun.0 }),
        Internal::ObjectsDeleted { objects } => {
            C::ObjectsDeleted(pb::Objects { objects: objects.iter().map(common::object_id).collect() })
        }
        Internal::OutboxDone { seqs } => C::OutboxDone(pb::OutboxDone { seqs: seqs.clone() }),
        Internal::GrantRange { range, generation } => {
            C::GrantRange(pb::GrantRange { range: Some(common::key_range(range)), generation: *generation })
        }
        Internal::Credit { bytes, inodes } => C::Credit(pb::Credit { bytes: *bytes, inodes: *inodes }),
        Internal::GiveRoot(r) => C::GiveRoot(pb::GiveRoot { uid: r.uid, gid: r.gid, mode: u32::from(r.mode) }),
        Internal::Mend(m) => C::Mend(check::mend(m)),
        Internal::BeginPack => C::BeginPack(pb::Empty {}),
        Internal::Pack { object, extents } => {
            C::Pack(pb::Pack { object: Some(common::object_id(object)), extents: extents.iter().map(packed).collect() })
        }
        Internal::SetTrash { keep_ms, generation } => {
            C::SetTrash(pb::SetTrash { keep_ms: *keep_ms, generation: *generation })
        }
        Internal::AgeTrash { term, ms } => C::AgeTrash(pb::AgeTrash { term: *term, ms: *ms }),
        Internal::ShrinkTrash { names, bytes } => C::ShrinkTrash(pb::ShrinkTrash { names: *names, bytes: *bytes }),
        Internal::Quota(step) => C::Quota(quota::step(step)),
        Internal::Revoke { delegation, term } => C::Revoke(pb::Revoke { delegation: *delegation, term: *term }),
        Internal::SetLevel { level } => C::SetLevel(pb::SetLevel { level: *level }),
        Internal::Digest { at } => C::Digest(pb::DigestCut { at: at.0 }),
    };
    pb::Internal { command: Some(command) }
}

/// Internal command from the wire.
pub fn from_internal(i: Option<pb::Internal>) -> FsResult<Internal> {
    use pb::internal::Command as C;
    Ok(match i.and_then(|i| i.command).ok_or(FsError::UpgradeNeeded)? {
        C::TermStart(_) => Internal::TermStart,
        C::Attach(a) => Internal::Attach { session: common::session(a.session), token: common::from_token(a.token) },
        C::Fence(f) => Internal::Fence { session: common::session(f.session), token: common::from_token(f.token) },
        C::EndSession(e) => Internal::EndSession { session: common::session(e.session), revoked: e.revoked },
        C::TxnBegin(b) => Internal::TxnBegin {
            caller: from_caller(b.caller)?,
            write: ops::from_write(b.write)?,
            spill_to: b.spill_to.map(|k| common::from_range_key(Some(k))).transpose()?,
        },
        C::TxnPrepared(p) => from_txn_prepared(p)?,
        C::TxnAncestry(a) => Internal::TxnAncestry { txn: from_txn_id(a.txn)?, cycle: a.cycle },
        C::TxnFinished(f) => {
            Internal::TxnFinished { txn: from_txn_id(f.txn)?, part: f.part, reply: from_part_reply(need(f.reply)?)? }
        }
        C::Txn(m) => Internal::Txn(from_txn_message(m)?),
        C::Pin(p) => Internal::Pin {
            session: common::session(p.session),
            held: from_inos(p.held),
            released: from_inos(p.released),
        },
        C::FreeOrphans(f) => Internal::FreeOrphans { inos: from_inos(f.inos) },
        C::FreeUnheld(f) => Internal::FreeUnheld { inos: from_inos(f.inos), term: f.term },
        C::Rest(r) => Internal::Rest { sessions: r.sessions.into_iter().map(from_rest).collect() },
        C::Acknowledge(a) => Internal::Acknowledge {
            session: common::session(a.session),
            token: common::from_token(a.token),
            acks: common::from_acks(a.acks)?,
        },
        C::ClearCovers(c) => Internal::ClearCovers { inos: from_inos(c.inos) },
        C::CopiesEnded(c) => Internal::CopiesEnded { inos: external::from_files(c.inos)?, begun: Hlc(c.begun) },
        C::ObjectsDeleted(o) => {
            Internal::ObjectsDeleted { objects: o.objects.into_iter().map(common::from_object_id).collect() }
        }
        C::OutboxDone(o) => Internal::OutboxDone { seqs: o.seqs },
        C::GrantRange(g) => {
            Internal::GrantRange { range: common::from_key_range(need(g.range)?)?, generation: g.generation }
        }
        C::Credit(c) => Internal::Credit { bytes: c.bytes, inodes: c.inodes },
        C::GiveRoot(r) => {
            let mode = Mode::try_from(r.mode).map_err(|_| FsError::Invalid)?;
            Internal::GiveRoot(RootDir { uid: r.uid, gid: r.gid, mode })
        }
        C::Mend(m) => Internal::Mend(check::from_mend(m)?),
        C::BeginPack(_) => Internal::BeginPack,
        C::Pack(p) => Internal::Pack {
            object: common::from_object_id(need(p.object)?),
            extents: p.extents.into_iter().map(from_packed).collect::<FsResult<_>>()?,
        },
        C::SetTrash(s) => Internal::SetTrash { keep_ms: s.keep_ms, generation: s.generation },
        C::AgeTrash(a) => Internal::AgeTrash { term: a.term, ms: a.ms },
        C::ShrinkTrash(s) => Internal::ShrinkTrash { names: s.names, bytes: s.bytes },
        C::Quota(step) => Internal::Quota(quota::from_step(step)?),
        C::Revoke(r) => Internal::Revoke { delegation: r.delegation, term: r.term },
        C::SetLevel(s) => Internal::SetLevel { level: s.level },
        C::Digest(d) => Internal::Digest { at: Hlc(d.at) },
    })
}

/// Command to the wire.
pub fn command(c: &Command) -> pb::Command {
    use pb::command::Body as B;
    let body = match &c.body {
        Body::Client(who, write) => {
            B::Client(pb::ClientCommand { caller: Some(caller(who)), op: Some(ops::write(write)) })
        }
        Body::Internal(i) => B::Internal(internal(i)),
        Body::WriteBehind(b) => B::WriteBehind(write_behind::batch(b)),
    };
    pb::Command { stamp: c.stamp.0, level: c.level, body: Some(body) }
}

/// Command from the wire.
pub fn from_command(c: pb::Command) -> FsResult<Command> {
    use pb::command::Body as B;
    let body = match c.body.ok_or(FsError::UpgradeNeeded)? {
        B::Client(c) => Body::Client(from_caller(c.caller)?, ops::from_write(c.op)?),
        B::Internal(i) => Body::Internal(from_internal(Some(i))?),
        B::WriteBehind(b) => Body::WriteBehind(write_behind::from_batch(b)?),
    };
    Ok(Command { stamp: Hlc(c.stamp), level: c.level, body })
}

/// Raft-log payload of a command.
pub fn encode_command(c: &Command) -> Bytes {
    command(c).encode_to_vec().into()
}

/// Inverse of [`encode_command`].
///
/// Errors: [`FsError::Corrupt`] when the bytes are no message at all, [`FsError::UpgradeNeeded`] for a command that
/// this binary does not know, otherwise the limit that it breaks. A replica that meets one of them in its log stops.
/// Names and inline bytes of the command are parts of `bytes`, and no copies.
pub fn decode_command(bytes: Bytes) -> FsResult<Command> {
    from_command(pb::Command::decode(bytes).map_err(|_| FsError::Corrupt)?)
}
