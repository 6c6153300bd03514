//! ONC RPC over a stream (RFC 5531): records, and the heads of calls and replies. Every length is checked before memory
//! is taken for it.

use bytes::{Buf, Bytes};
use fusefs_mount_host::point::IO_BYTES;
use fusefs_types::{FsError, FsResult};
use nfs3_types::{
    nfs3::nfsstat3,
    rpc::{RPC_VERSION_2, accept_stat_data, auth_flavor, fragment_header, msg_type, reply_stat},
    xdr_codec::{Pack, Unpack},
};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The largest call is a WRITE.
const RECORD_BYTES_MAX: usize = IO_BYTES as usize + 4096;

/// Who calls, as the kernel says it (AUTH_SYS).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RpcCaller {
    pub uid: u32,
    pub gid: u32,
    pub gids: Vec<u32>,
}

/// A call whose arguments are not decoded yet.
#[derive(Debug)]
pub(super) struct RpcCall {
    pub xid: u32,
    pub program: u32,
    pub version: u32,
    pub procedure: u32,
    pub caller: Option<RpcCaller>,
    pub arguments: Bytes,
}

/// Takes bytes of variable length, with their padding.
pub(super) fn opaque(from: &mut Bytes) -> Option<Bytes> {
    let len = from.try_get_u32().ok()? as usize;
    let padded = len.checked_next_multiple_of(4).filter(|padded| *padded <= from.len())?;
    Some(from.split_to(padded).slice(..len))
}

fn caller(mut body: Bytes) -> Option<RpcCaller> {
    let _stamp_and_machine = (body.try_get_u32().ok()?, opaque(&mut body)?);
    let mut word = || body.try_get_u32().ok();
    let (uid, gid, groups) = (word()?, word()?, word()?);
    Some(RpcCaller { uid, gid, gids: (0..groups).map(|_| word()).collect::<Option<_>>()? })
}

impl RpcCall {
    fn parse(mut record: Bytes) -> Option<RpcCall> {
        let mut word = || record.try_get_u32().ok();
        let (xid, kind, rpc_version) = (word()?, word()?, word()?);
        let (program, version, procedure, flavor) = (word()?, word()?, word()?, word()?);
        let credential = opaque(&mut record)?;
        let _verifier = (record.try_get_u32().ok()?, opaque(&mut record)?);
        let caller = caller(credential).filter(|_| flavor == auth_flavor::AUTH_UNIX as u32);
        let call = RpcCall { xid, program, version, procedure, caller, arguments: record };
        (kind == msg_type::CALL as u32 && rpc_version == RPC_VERSION_2).then_some(call)
    }

    /// Reads the next call of a connection. After an error the connection is of no use.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<RpcCall> {
        let mut record = Vec::new();
        loop {
            let header = fragment_header::from(from.read_u32().await?.to_be_bytes());
            let (had, len) = (record.len(), header.fragment_length() as usize);
            if len > RECORD_BYTES_MAX - had {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            record.resize(had + len, 0);
            from.read_exact(&mut record[had..]).await?;
            if header.eof() {
                return RpcCall::parse(record.into()).ok_or_else(|| io::ErrorKind::InvalidData.into());
            }
        }
    }
}

/// The encoded results of a procedure, or why it did not run.
pub(super) type RpcOutcome = Result<Vec<u8>, accept_stat_data>;

/// The XDR encoding of a value.
pub(super) fn packed(value: &impl Pack) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.packed_size());
    let _ = value.pack(&mut out); // it fails only for 4 GiB and more
    out
}

/// The arguments of a procedure.
pub(super) fn decode<T: Unpack>(mut bytes: &[u8]) -> FsResult<T> {
    T::unpack(&mut bytes).map(|(arguments, _)| arguments).map_err(|_| FsError::Invalid)
}

/// The reply of a procedure that has these results.
pub(super) fn success(results: FsResult<impl Pack>) -> FsResult<Vec<u8>> {
    let mut out = packed(&nfsstat3::NFS3_OK);
    results?.pack(&mut out).map_err(|_| FsError::Io)?;
    Ok(out)
}

/// The record with the reply to a call.
pub(super) fn reply(xid: u32, outcome: RpcOutcome) -> Vec<u8> {
    let (status, results) =
        outcome.map_or_else(|why| (why, Vec::new()), |results| (accept_stat_data::SUCCESS, results));
    let no_verifier = [auth_flavor::AUTH_NULL as u32, 0];
    let head = [xid, msg_type::REPLY as u32, reply_stat::MSG_ACCEPTED as u32, no_verifier[0], no_verifier[1]];
    let (head, status) = (head.map(u32::to_be_bytes), packed(&status));
    let len = head.as_flattened().len() + status.len() + results.len();
    let mark = fragment_header::EOF_FLAG | len as u32;
    [&mark.to_be_bytes()[..], head.as_flattened(), &status, &results].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(all: &[u32]) -> Vec<u8> {
        all.iter().flat_map(|word| word.to_be_bytes()).collect()
    }

    /// GETATTR of user 1000 with two groups.
    const CALL: [u32; 18] = [77, 0, 2, 100_003, 3, 1, 1, 28, 0, 0, 1000, 100, 2, 20, 80, 0, 0, 0xabcd];

    #[tokio::test]
    async fn a_call_may_come_in_fragments() {
        let wire = [words(&[20]), words(&CALL[..5]), words(&[1 << 31 | 52]), words(&CALL[5..])].concat();
        let call = RpcCall::read(&mut &wire[..]).await.unwrap();
        assert_eq!((call.xid, call.procedure, &call.arguments[..]), (77, 1, &words(&[0xabcd])[..]));
        assert_eq!(call.caller, Some(RpcCaller { uid: 1000, gid: 100, gids: vec![20, 80] }));
    }

    #[tokio::test]
    async fn no_length_is_believed() {
        let error = RpcCall::read(&mut &words(&[u32::MAX])[..]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        for at in [7, 9, 12, 16] {
            let mut call = CALL;
            call[at] = u32::MAX;
            assert!(RpcCall::parse(words(&call).into()).is_none_or(|call| call.caller.is_none()), "word {at}");
        }
        assert!((0..68).all(|len| RpcCall::parse(Bytes::copy_from_slice(&words(&CALL)[..len])).is_none()));
    }
}
