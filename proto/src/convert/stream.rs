//! Events between a metanode and a client session.

use super::{common, lock};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, PartitionId,
    stream::{ClientBody, ClientEvent, Recall, ServerBody, ServerEvent},
};

/// Server event to the wire.
pub fn server_event(e: &ServerEvent) -> pb::ServerEvent {
    use pb::server_event::Body as B;
    let body = match &e.body {
        ServerBody::Hello => B::Hello(pb::Empty {}),
        ServerBody::HeldInodesQuery { group, term, inos } => {
            let inos = common::inos(inos);
            B::HeldInodesQuery(pb::HeldInodesQuery { group: group.0, term: *term, inos, ..Default::default() })
        }
        // A client of an earlier version takes it for a query about no inodes, and replies to that.
        ServerBody::OpenFilesAsked { group, term, after } => B::HeldInodesQuery(pb::HeldInodesQuery {
            group: group.0,
            term: *term,
            inos: vec![],
            all: true,
            after: *after,
        }),
        ServerBody::MapChanged { generation } => B::MapChanged(pb::MapChanged { generation: *generation }),
        ServerBody::LocksFreed { group, turns } => {
            B::LocksFreed(pb::LocksFreed { group: group.0, turns: turns.iter().map(lock::turn).collect() })
        }
        ServerBody::Recall(c) => B::Recall(pb::Recall {
            group: c.group.0,
            delegation: c.delegation,
            dirs: common::inos(&c.dirs),
            all: c.all,
        }),
    };
    pb::ServerEvent { id: e.id, body: Some(body) }
}

/// Server event from the wire.
pub fn from_server_event(e: pb::ServerEvent) -> FsResult<ServerEvent> {
    use pb::server_event::Body as B;
    let body = match e.body.ok_or(FsError::UpgradeNeeded)? {
        B::Hello(_) => ServerBody::Hello,
        B::HeldInodesQuery(h) if h.all => {
            ServerBody::OpenFilesAsked { group: PartitionId(h.group), term: h.term, after: h.after }
        }
        B::HeldInodesQuery(h) => {
            ServerBody::HeldInodesQuery { group: PartitionId(h.group), term: h.term, inos: common::from_inos(h.inos) }
        }
        B::MapChanged(m) => ServerBody::MapChanged { generation: m.generation },
        B::LocksFreed(l) => ServerBody::LocksFreed { group: PartitionId(l.group), turns: lock::from_turns(l)? },
        B::Recall(c) => ServerBody::Recall(Recall {
            group: PartitionId(c.group),
            delegation: c.delegation,
            dirs: common::from_inos(c.dirs),
            all: c.all,
        }),
    };
    Ok(ServerEvent { id: e.id, body })
}

/// Client event to the wire.
pub fn client_event(e: &ClientEvent) -> pb::ClientEvent {
    use pb::client_event::Body as B;
    let body = match &e.body {
        ClientBody::Nothing => B::Nothing(pb::Empty {}),
        ClientBody::HeldInodes { group, term, asked, held, order } => B::HeldInodes(pb::HeldInodesReply {
            group: group.0,
            term: *term,
            asked: common::inos(asked),
            held: common::inos(held),
            order: *order,
            ..Default::default()
        }),
        ClientBody::OpenFiles { group, term, order, inos, doubt } => B::HeldInodes(pb::HeldInodesReply {
            group: group.0,
            term: *term,
            held: common::inos(inos),
            order: *order,
            all: true,
            doubt: *doubt,
            ..Default::default()
        }),
    };
    pb::ClientEvent { envelope: e.envelope.as_ref().map(common::envelope), ack: e.ack, body: Some(body) }
}

/// Client event from the wire.
pub fn from_client_event(e: pb::ClientEvent) -> FsResult<ClientEvent> {
    use pb::client_event::Body as B;
    let body = match e.body.ok_or(FsError::UpgradeNeeded)? {
        B::Nothing(_) => ClientBody::Nothing,
        B::HeldInodes(h) if h.all => ClientBody::OpenFiles {
            group: PartitionId(h.group),
            term: h.term,
            order: h.order,
            inos: common::from_inos(h.held),
            doubt: h.doubt,
        },
        B::HeldInodes(h) => ClientBody::HeldInodes {
            group: PartitionId(h.group),
            term: h.term,
            asked: common::from_inos(h.asked),
            held: common::from_inos(h.held),
            order: h.order,
        },
    };
    let envelope = e.envelope.map(|e| common::from_envelope(Some(e))).transpose()?;
    Ok(ClientEvent { envelope, ack: e.ack, body })
}
