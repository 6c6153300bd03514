//! What travels on connections without HTTP (`libs/wire/src/calls`): kinds of greetings and requests. They are never
//! given to something else; an earlier server refuses those that it does not know.

use bytes::Bytes;
use fusefs_types::{FsError, FsResult};
use prost::Message;

/// Greeting of a mount's client: `common.v1.Envelope` with its session and credential. Then come [`WRITE`], [`READ`]
/// and [`ANSWERED`].
pub const CLIENT: u8 = 1;
/// Greeting of a server that speaks raft: `raft.v1.Hello` with its credential. Then comes [`RAFT`].
pub const PEER: u8 = 2;

/// `metanode.v1.WriteRequest`, answered with a `WriteResponse`.
pub const WRITE: u8 = 1;
/// `metanode.v1.ReadRequest`, answered with a `ReadResponse`.
pub const READ: u8 = 2;
/// Group and receiving replica, 8 bytes each and little-endian, and then what `raft.v1.Call` has as its payload. The
/// answer is the payload alone.
pub const RAFT: u8 = 3;
/// `metanode.v1.AnsweredRequest`, answered with an `AnsweredResponse`.
pub const ANSWERED: u8 = 4;

/// Appends a message.
pub fn put(message: &impl Message, out: &mut Vec<u8>) {
    let _ = message.encode(out); // it fails only where there is no room, and a vector grows
}

/// A message from its bytes.
pub fn read<M: Message + Default>(bytes: Bytes) -> FsResult<M> {
    M::decode(bytes).map_err(|_| FsError::Invalid)
}
