//! What a replica must remember besides its log entries, and the key under which the disk has it. The log keeps it as
//! records, the roster a second copy of its specification.

use crate::{
    api::GroupSpec,
    codec::{self, Bad, ByteReader},
    raft::{LogId, Vote},
};
use bytes::{BufMut, Bytes};
use fusefs_types::{NodeId, PartitionId, ReplicaId, cluster::Member};

/// One placement of one group: the log's key (PROTOCOL 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaKey {
    pub group: PartitionId,
    pub replica: ReplicaId,
}

/// Everything about a replica that is not an entry. One record holds all of it; the last one counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HardState {
    pub tombstone: bool,
    /// Its disk has lost something of this replica, which takes no part until its peers have refilled it.
    pub lost: bool,
    /// It joined a group that existed: it never bootstraps one, and begins with a checkpoint. See [`put_last`].
    pub joined: bool,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub spec: Option<GroupSpec>,
}

/// Has the record of a replica that joined, or whose group has changed, name the others first. The earlier version
/// drops the mark `joined`, and there a blank replica bootstraps a group if its record names it first.
pub(crate) fn put_last(members: &mut [Member], own: ReplicaId) {
    members.sort_by_key(|m| m.replica == own);
}

/// Appends the bytes of a state.
pub(crate) fn put_state(out: &mut Vec<u8>, state: &HardState) {
    out.put_u8(u8::from(state.tombstone) | (u8::from(state.lost) << 1) | (u8::from(state.joined) << 2));
    out.put_u8(u8::from(state.vote.is_some()));
    if let Some(vote) = &state.vote {
        codec::put_vote(out, vote);
    }
    codec::put_opt_log_id(out, state.purged.as_ref());
    out.put_u8(u8::from(state.spec.is_some()));
    if let Some(spec) = &state.spec {
        out.put_u64_le(spec.group.0);
        out.put_u64_le(spec.replica.0);
        out.put_u32_le(spec.members.len() as u32);
        for m in &spec.members {
            out.put_u64_le(m.replica.0);
            out.put_u128_le(m.node.0);
            codec::put_bytes(out, m.addr.as_bytes());
        }
        codec::put_bytes(out, &spec.label);
    }
}

/// A state from its bytes.
pub(crate) fn get_state(body: Bytes) -> Result<HardState, Bad> {
    let mut r = ByteReader(body);
    let flags = r.u8()?;
    let (tombstone, lost, joined) = (flags & 1 != 0, flags & 2 != 0, flags & 4 != 0);
    let vote = if r.u8()? != 0 { Some(codec::get_vote(&mut r)?) } else { None };
    let purged = codec::get_opt_log_id(&mut r)?;
    let spec = if r.u8()? != 0 {
        let (group, replica) = (PartitionId(r.u64()?), ReplicaId(r.u64()?));
        let mut members = Vec::new();
        for _ in 0..r.count()? {
            members.push(Member { replica: ReplicaId(r.u64()?), node: NodeId(r.u128()?), addr: r.string()? });
        }
        Some(GroupSpec { group, replica, members, label: Bytes::copy_from_slice(&r.bytes()?) })
    } else {
        None
    };
    r.end()?;
    Ok(HardState { tombstone, lost, joined, vote, purged, spec })
}
