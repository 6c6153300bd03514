//! The masters themselves: as users see them, and the addresses that each reply names.

use crate::{
    convert::common::{id128, node, text},
    master::v1 as pb,
};
use fusefs_types::{FsResult, ReplicaId, cluster::MasterMember};

/// Most masters of a cluster, far above real use.
pub const MASTERS_MAX: usize = 64;

/// Master to the wire.
pub fn master_member(m: &MasterMember) -> pb::MasterMember {
    pb::MasterMember {
        replica: m.replica.0,
        node: id128(m.node.0),
        addr: m.addr.clone(),
        votes: m.votes,
        leads: m.leads,
        up: m.up,
        behind: m.behind,
    }
}

/// Master from the wire.
pub fn from_master_member(m: pb::MasterMember) -> FsResult<MasterMember> {
    Ok(MasterMember {
        replica: ReplicaId(m.replica),
        node: node(m.node),
        addr: text(m.addr)?,
        votes: m.votes,
        leads: m.leads,
        up: m.up,
        behind: m.behind,
    })
}

/// A reply that also names the present masters. Of a reply in parts, the first part does.
pub fn naming(mut response: pb::MasterResponse, masters: &[String]) -> pb::MasterResponse {
    response.addresses_of_masters = masters.iter().take(MASTERS_MAX).cloned().collect();
    response
}

/// The present masters as a reply names them; empty = it names none, or nonsense.
pub fn masters_named(response: &pb::MasterResponse) -> Vec<String> {
    let named = &response.addresses_of_masters;
    let sound = named.len() <= MASTERS_MAX && named.iter().all(|addr| !addr.is_empty() && text(addr.clone()).is_ok());
    if sound { named.clone() } else { Vec::new() }
}
