//! What a node reports about its replica of a group, and the roll: the disks with which the group was bootstrapped.

use crate::codec::{Bad, ByteReader};
use bytes::{BufMut, Bytes};
use fusefs_types::{DiskId, NodeId};

/// Version of the roll in a label.
const ROLL_VERSION: u8 = 1;
/// Most members on a roll.
pub(crate) const ROLL_MAX: usize = 64;

/// What a node says about its replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Census {
    pub node: NodeId,
    pub disk: DiskId,
    pub known: ReplicaState,
}

/// State of a replica on its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// Never was a member.
    Empty,
    /// It was being refilled and is not done.
    Unfinished,
    /// A member: the roll it was bootstrapped with (empty = none), and whether it leads.
    Member { roll: Vec<DiskId>, leads: bool },
}

/// A roll as a label.
pub(crate) fn put_roll(disks: &[DiskId]) -> Bytes {
    let mut out = vec![ROLL_VERSION];
    disks.iter().for_each(|d| out.put_u128_le(d.0));
    out.into()
}

/// The roll in a label; empty when the label holds none.
pub(crate) fn get_roll(label: &Bytes) -> Vec<DiskId> {
    let parse = |r: &mut ByteReader| -> Result<Vec<DiskId>, Bad> {
        if r.u8()? != ROLL_VERSION || r.0.len() / 16 > ROLL_MAX || !r.0.len().is_multiple_of(16) {
            return Err(Bad);
        }
        (0..r.0.len() / 16).map(|_| r.u128().map(DiskId)).collect()
    };
    parse(&mut ByteReader(label.clone())).unwrap_or_default()
}

/// Encoding of a census.
pub(crate) fn put_census(out: &mut Vec<u8>, census: &Census) {
    out.put_u128_le(census.node.0);
    out.put_u128_le(census.disk.0);
    match &census.known {
        ReplicaState::Empty => out.push(0),
        ReplicaState::Unfinished => out.push(1),
        ReplicaState::Member { roll, leads } => {
            out.push(2);
            out.push(u8::from(*leads));
            out.put_u32_le(roll.len() as u32);
            roll.iter().for_each(|d| out.put_u128_le(d.0));
        }
    }
}

/// Decoding of a census.
pub(crate) fn get_census(r: &mut ByteReader) -> Result<Census, Bad> {
    let (node, disk) = (NodeId(r.u128()?), DiskId(r.u128()?));
    let known = match r.u8()? {
        0 => ReplicaState::Empty,
        1 => ReplicaState::Unfinished,
        2 => {
            let leads = r.u8()? != 0;
            let count = r.u32()? as usize;
            if count > ROLL_MAX {
                return Err(Bad);
            }
            ReplicaState::Member { roll: (0..count).map(|_| r.u128().map(DiskId)).collect::<Result<_, _>>()?, leads }
        }
        _ => return Err(Bad),
    };
    Ok(Census { node, disk, known })
}
