//! Payload of a peer message. Version byte first, then a kind byte.

use super::{HibernatingGroup, Lead, PeerBody, PeerReply, PeerReplyBody, PeerRequest, PreVote, SnapshotChunk, Succeed};
use crate::{
    census::{get_census, put_census},
    checkpoint::{get_snapshot_meta, put_snapshot_meta},
    codec::{self, Bad, ByteReader, VERSION},
    raft::{AppendReply, AppendRequest, VoteReply, VoteRequest},
};
use bytes::{BufMut, Bytes};
use fusefs_types::{PartitionId, ReplicaId};

fn put_chunk(out: &mut Vec<u8>, s: &SnapshotChunk) {
    codec::put_vote(out, &s.vote);
    put_snapshot_meta(out, &s.meta);
    out.put_u64_le(s.total);
    out.put_u64_le(s.offset);
    out.put_u32_le(s.crc);
    codec::put_bytes(out, &s.data);
}

fn get_chunk(r: &mut ByteReader) -> Result<SnapshotChunk, Bad> {
    Ok(SnapshotChunk {
        vote: codec::get_vote(r)?,
        meta: get_snapshot_meta(r)?,
        total: r.u64()?,
        offset: r.u64()?,
        crc: r.u32()?,
        data: r.bytes()?,
    })
}

fn put_hibernating(out: &mut Vec<u8>, hibernating_groups: &[HibernatingGroup]) {
    out.put_u32_le(hibernating_groups.len() as u32);
    for hibernating_group in hibernating_groups {
        out.put_u64_le(hibernating_group.group.0);
        out.put_u64_le(hibernating_group.to.0);
        out.put_u64_le(hibernating_group.term);
        out.put_u64_le(hibernating_group.index);
    }
}

fn get_hibernating(r: &mut ByteReader) -> Result<Vec<HibernatingGroup>, Bad> {
    let mut hibernating_groups = Vec::new();
    for _ in 0..r.count()? {
        let (group, to) = (PartitionId(r.u64()?), ReplicaId(r.u64()?));
        hibernating_groups.push(HibernatingGroup { group, to, term: r.u64()?, index: r.u64()? });
    }
    Ok(hibernating_groups)
}

/// About how many bytes a long request takes; little for short ones.
pub(super) fn room_for(request: &PeerRequest) -> usize {
    match &request.body {
        PeerBody::Append(append) => append.entries.iter().map(codec::entry_bytes).sum(),
        PeerBody::Snapshot(chunk) | PeerBody::Restore(chunk) => chunk.data.len(),
        PeerBody::Time(hibernating_groups) => size_of_val(&hibernating_groups[..]),
        _ => 0,
    }
}

/// Payload bytes of a request.
pub(crate) fn encode_request(request: &PeerRequest) -> Bytes {
    let mut out = Vec::new();
    put_request(&mut out, request);
    Bytes::from(out)
}

/// Appends them.
pub(crate) fn put_request(out: &mut Vec<u8>, request: &PeerRequest) {
    out.push(VERSION);
    match &request.body {
        PeerBody::Append(a) => {
            out.push(1);
            codec::put_vote(out, &a.vote);
            codec::put_opt_log_id(out, a.prev_log_id.as_ref());
            codec::put_opt_log_id(out, a.leader_commit.as_ref());
            out.put_u32_le(a.entries.len() as u32);
            for entry in &a.entries {
                codec::put_entry(out, entry);
            }
        }
        PeerBody::Vote(v) => {
            out.push(2);
            codec::put_vote(out, &v.vote);
            codec::put_opt_log_id(out, v.last_log_id.as_ref());
        }
        PeerBody::PreVote(p) => {
            out.push(3);
            out.put_u64_le(p.term);
            codec::put_opt_log_id(out, p.last_log.as_ref());
        }
        PeerBody::Snapshot(s) => {
            out.push(4);
            put_chunk(out, s);
        }
        PeerBody::Census => out.push(10),
        PeerBody::Refill(replica) => {
            out.push(11);
            out.put_u64_le(replica.0);
        }
        PeerBody::Restore(s) => {
            out.push(12);
            put_chunk(out, s);
        }
        PeerBody::Time(hibernating_groups) if hibernating_groups.is_empty() => out.push(14),
        PeerBody::Time(hibernating_groups) => {
            out.push(16);
            put_hibernating(out, hibernating_groups);
        }
        PeerBody::Succeed(s) => {
            out.push(13);
            out.put_u64_le(s.term);
            out.put_u64_le(s.committed.0);
            out.put_u64_le(s.committed.1);
            out.put_u32_le(s.place);
        }
        PeerBody::Without(leader) => {
            out.push(17);
            out.put_u64_le(leader.0);
        }
        PeerBody::Lead(l) => {
            out.push(15);
            out.put_u64_le(l.term);
            codec::put_log_id(out, &l.last);
        }
    }
}

/// A request from its payload.
pub(crate) fn decode_request(group: u64, to: u64, payload: Bytes) -> Result<PeerRequest, Bad> {
    let mut r = ByteReader(payload);
    r.version()?;
    let body = match r.u8()? {
        1 => {
            let vote = codec::get_vote(&mut r)?;
            let prev_log_id = codec::get_opt_log_id(&mut r)?;
            let leader_commit = codec::get_opt_log_id(&mut r)?;
            let mut entries = Vec::new();
            for _ in 0..r.count()? {
                entries.push(codec::get_entry(&mut r)?);
            }
            PeerBody::Append(AppendRequest { vote, prev_log_id, entries, leader_commit })
        }
        2 => {
            let vote = codec::get_vote(&mut r)?;
            PeerBody::Vote(VoteRequest { vote, last_log_id: codec::get_opt_log_id(&mut r)? })
        }
        3 => PeerBody::PreVote(PreVote { term: r.u64()?, last_log: codec::get_opt_log_id(&mut r)? }),
        4 => PeerBody::Snapshot(get_chunk(&mut r)?),
        10 => PeerBody::Census,
        11 => PeerBody::Refill(ReplicaId(r.u64()?)),
        12 => PeerBody::Restore(get_chunk(&mut r)?),
        14 => PeerBody::Time(Vec::new()),
        16 => PeerBody::Time(get_hibernating(&mut r)?),
        13 => PeerBody::Succeed(Succeed { term: r.u64()?, committed: (r.u64()?, r.u64()?), place: r.u32()? }),
        17 => PeerBody::Without(ReplicaId(r.u64()?)),
        15 => PeerBody::Lead(Lead { term: r.u64()?, last: codec::get_log_id(&mut r)? }),
        _ => return Err(Bad),
    };
    r.end()?;
    Ok(PeerRequest { group: PartitionId(group), to: ReplicaId(to), body })
}

/// Payload bytes of a reply.
pub(crate) fn encode_reply(reply: &PeerReply) -> Bytes {
    let mut out = Vec::new();
    put_reply(&mut out, reply);
    Bytes::from(out)
}

/// Appends them.
pub(crate) fn put_reply(out: &mut Vec<u8>, reply: &PeerReply) {
    out.push(VERSION);
    match &reply.0 {
        PeerReplyBody::Append(a) => {
            out.push(1);
            match a {
                AppendReply::Success => out.push(0),
                AppendReply::PartialSuccess(id) => {
                    out.push(1);
                    codec::put_opt_log_id(out, id.as_ref());
                }
                AppendReply::Conflict => out.push(2),
                AppendReply::HigherVote(vote) => {
                    out.push(3);
                    codec::put_vote(out, vote);
                }
            }
        }
        PeerReplyBody::Vote(v) => {
            out.push(2);
            codec::put_vote(out, &v.vote);
            out.push(u8::from(v.vote_granted));
            codec::put_opt_log_id(out, v.last_log_id.as_ref());
        }
        PeerReplyBody::PreVote(granted, term) => {
            out.push(3);
            out.push(u8::from(*granted));
            out.put_u64_le(*term);
        }
        PeerReplyBody::SnapshotNext(offset) => {
            out.push(4);
            out.put_u64_le(*offset);
        }
        PeerReplyBody::SnapshotDone(vote) => {
            out.push(5);
            codec::put_vote(out, vote);
        }
        PeerReplyBody::Refused(why) => {
            out.push(6);
            codec::put_bytes(out, why.as_bytes());
        }
        PeerReplyBody::Census(census) => {
            out.push(10);
            put_census(out, census);
        }
        PeerReplyBody::Refilled(index) => {
            out.push(11);
            out.put_u64_le(*index);
        }
        PeerReplyBody::Time(wall, unheard, awake) => {
            out.push(if awake.is_empty() { 14 } else { 16 });
            out.put_u64_le(*wall);
            out.put_u32_le(*unheard);
            if !awake.is_empty() {
                out.put_u32_le(awake.len() as u32);
                awake.iter().for_each(|place| out.put_u32_le(*place));
            }
        }
        PeerReplyBody::Succeed(would) => out.extend([13, u8::from(*would)]),
        PeerReplyBody::Lead(campaigns) => out.extend([15, u8::from(*campaigns)]),
    }
}

/// A reply from its payload.
pub(crate) fn decode_reply(payload: Bytes) -> Result<PeerReply, Bad> {
    let mut r = ByteReader(payload);
    r.version()?;
    let reply = match r.u8()? {
        1 => PeerReplyBody::Append(match r.u8()? {
            0 => AppendReply::Success,
            1 => AppendReply::PartialSuccess(codec::get_opt_log_id(&mut r)?),
            2 => AppendReply::Conflict,
            3 => AppendReply::HigherVote(codec::get_vote(&mut r)?),
            _ => return Err(Bad),
        }),
        2 => {
            let vote = codec::get_vote(&mut r)?;
            let vote_granted = r.u8()? != 0;
            PeerReplyBody::Vote(VoteReply { vote, vote_granted, last_log_id: codec::get_opt_log_id(&mut r)? })
        }
        3 => PeerReplyBody::PreVote(r.u8()? != 0, r.u64()?),
        4 => PeerReplyBody::SnapshotNext(r.u64()?),
        5 => PeerReplyBody::SnapshotDone(codec::get_vote(&mut r)?),
        6 => PeerReplyBody::Refused(r.string()?),
        10 => PeerReplyBody::Census(get_census(&mut r)?),
        11 => PeerReplyBody::Refilled(r.u64()?),
        13 => PeerReplyBody::Succeed(r.u8()? != 0),
        14 => PeerReplyBody::Time(r.u64()?, r.u32()?, Vec::new()),
        16 => {
            let (wall, unheard) = (r.u64()?, r.u32()?);
            let awake = (0..r.count()?).map(|_| r.u32()).collect::<Result<_, Bad>>()?;
            PeerReplyBody::Time(wall, unheard, awake)
        }
        15 => PeerReplyBody::Lead(r.u8()? != 0),
        _ => return Err(Bad),
    };
    r.end()?;
    Ok(PeerReply(reply))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kinds of the earlier version are 14 without any group, so both versions understand each other's heartbeats.
    #[test]
    fn heartbeats_are_read_as_written_and_without_groups_as_before() {
        let hibernating_group =
            |n| HibernatingGroup { group: PartitionId(n), to: ReplicaId(2 * n), term: 3 * n, index: 4 * n };
        for (groups, kind) in [(0, 14), (1, 16), (300, 16)] {
            let hibernating_groups: Vec<HibernatingGroup> = (0..groups).map(hibernating_group).collect();
            let body = PeerBody::Time(hibernating_groups.clone());
            let bytes = encode_request(&PeerRequest { group: PartitionId(0), to: ReplicaId(0), body });
            assert_eq!(bytes[1], kind);
            let Ok(PeerRequest { body: PeerBody::Time(read), .. }) = decode_request(0, 0, bytes) else {
                panic!("another request")
            };
            assert_eq!(read, hibernating_groups);

            let awake: Vec<u32> = (0..groups as u32).collect();
            let bytes = encode_reply(&PeerReply(PeerReplyBody::Time(5, 6, awake.clone())));
            assert_eq!(bytes[1], kind);
            let Ok(PeerReply(PeerReplyBody::Time(5, 6, read))) = decode_reply(bytes) else { panic!("another answer") };
            assert_eq!(read, awake);
        }
    }
}
