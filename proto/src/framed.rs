//! What travels on connections without HTTP (`libs/wire/src/framed`): kinds of handshakes and requests. They are never
//! reused for something else; an earlier server refuses those that it does not know.

use bytes::Bytes;
use fusefs_types::{FsError, FsResult};
use prost::Message;

/// Handshake of a mount's client: `common.v1.Envelope` with its session and credential. Then come [`WRITE`], [`READ`]
/// and [`WRITE_BEHIND`].
pub const CLIENT: u8 = 1;
/// Handshake of a server that speaks raft: `raft.v1.Hello` with its credential. Then comes [`RAFT`].
pub const PEER: u8 = 2;

/// `metanode.v1.WriteRequest`; the reply is a `WriteResponse`.
pub const WRITE: u8 = 1;
/// `metanode.v1.ReadRequest`; the reply is a `ReadResponse`.
pub const READ: u8 = 2;
/// Group and receiving replica, 8 bytes each and little-endian, and then what `raft.v1.Call` has as its payload. The
/// reply is the payload alone.
pub const RAFT: u8 = 3;
/// `metanode.v1.WriteBehindRequest`; the reply is a `WriteBehindResponse`.
pub const WRITE_BEHIND: u8 = 4;

/// Appends a message.
pub fn put(message: &impl Message, out: &mut Vec<u8>) {
    let _ = message.encode(out); // it fails only where there is no room, and a vector grows
}

/// A message from its bytes.
pub fn read<M: Message + Default>(bytes: Bytes) -> FsResult<M> {
    M::decode(bytes).map_err(|_| FsError::Invalid)
}
