//! Calls over one connection, without HTTP. Many are under way at a time, and replies come in any order. What is
//! requested, and who may request it, is up to the users of this module.
//!
//! Each side begins with [`MAGIC`]. Behind it are messages:
//!
//! | bytes | what they are |
//! |---|---|
//! | 4 | how many follow |
//! | 8 | number of the call |
//! | 1 | what is requested; in a reply 0, or why there is none ([`CallRefusal`]) |
//! | the rest | payload |
//!
//! Numbers are big-endian. Those of calls begin at 1. The caller's first message has the number 0 and is the handshake:
//! it says who calls, and for what. The server replies to it as it does to calls. A later one with the number 0 only
//! checks whether the server is there.
//!
//! A caller writes to the socket itself, and a reply wakes one task besides that of its caller. So nothing here passes
//! on a message that could be sent at once.

mod caller;
mod counts;
mod message;
mod responder;
mod running;
#[cfg(test)]
mod tests;

pub use caller::{CallFault, Caller, OpenFault};
pub use counts::CallCounts;
pub use message::Message;
pub use responder::{CallHandler, Handshake, PendingReply, Responder};

use bytes::Bytes;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// How a connection of calls begins, in both directions. No request of HTTP begins so, and no handshake of TLS. The
/// last byte is the version.
pub const MAGIC: [u8; 8] = *b"\xf5fusefs1";

/// Why a server does not reply to a call, or takes none from a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallRefusal {
    /// It may have been executed: a long reply needs room, too.
    #[error("too much of this caller is under way, or it does not fetch its answers")]
    Busy,
    /// The call was executed, but its reply is not sent.
    #[error("the answer is too long")]
    TooLong,
    /// Surely not executed. A later version may know it.
    #[error("the server does not know what is asked")]
    Unknown,
    /// Surely not executed.
    #[error("the request cannot be read")]
    Unreadable,
    /// Surely not executed.
    #[error("the server is starting or ending")]
    Ending,
    /// A handshake without a valid credential.
    #[error("the credential is not valid")]
    Unauthenticated,
    /// A handshake of a caller that has a right, but not to come here.
    #[error("the server does not take this caller")]
    Unwanted,
    /// It may have been executed, or half of it.
    #[error("the server has failed at it, by a mistake of its own")]
    Failed,
}

impl CallRefusal {
    const ALL: [CallRefusal; 8] = [
        CallRefusal::Busy,
        CallRefusal::TooLong,
        CallRefusal::Unknown,
        CallRefusal::Unreadable,
        CallRefusal::Ending,
        CallRefusal::Unauthenticated,
        CallRefusal::Unwanted,
        CallRefusal::Failed,
    ];

    /// Its number in a message.
    fn code(self) -> u8 {
        match self {
            CallRefusal::Busy => 1,
            CallRefusal::TooLong => 2,
            CallRefusal::Unknown => 3,
            CallRefusal::Unreadable => 4,
            CallRefusal::Ending => 5,
            CallRefusal::Unauthenticated => 6,
            CallRefusal::Unwanted => 7,
            CallRefusal::Failed => 8,
        }
    }

    /// None: only a later version has it.
    fn of(code: u8) -> Option<CallRefusal> {
        CallRefusal::ALL.into_iter().find(|why| why.code() == code)
    }
}

/// What a caller speaks, by its first bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Speech {
    /// Calls as described here: [`Responder::meet`] takes the connection.
    Calls,
    /// Something else. These bytes have been read, and nothing behind them.
    Other(Bytes),
}

/// Waits for the first bytes of a connection.
///
/// # Errors
/// The connection broke.
pub async fn speech(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Speech> {
    let (mut head, mut has) = ([0; MAGIC.len()], 0);
    while has < head.len() {
        let read = from.read(&mut head[has..]).await?;
        has += read;
        if read == 0 || !MAGIC.starts_with(&head[..has]) {
            return Ok(Speech::Other(Bytes::copy_from_slice(&head[..has])));
        }
    }
    Ok(Speech::Calls)
}
