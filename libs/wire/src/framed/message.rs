//! Messages as bytes: how they are made, and how they are found in what a connection brings.

use super::{CallRefusal, counts};
use crate::stream::{Reading, Writing};
use bytes::{Buf, Bytes, BytesMut};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncReadExt, AsyncWrite};

/// Bytes of a message that say how many follow.
const LENGTH: usize = 4;
/// Bytes in front of a payload.
pub(super) const HEAD: usize = LENGTH + 8 + 1;
/// Kind of a reply that is none of [`CallRefusal`].
pub(super) const REPLY: u8 = 0;
/// Most payload bytes that are copied out of the buffer. Longer ones take the buffer along: a small value that is kept
/// for long must not keep a large one.
const COPIED_MAX: usize = 4 << 10;
/// Room for what comes next: at first, and at most. It grows with what a connection brings at once.
const STRIDE: usize = 1 << 10;
const STRIDE_MAX: usize = 64 << 10;

/// A message that lacks only its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message(Vec<u8>);

impl Message {
    /// `kind`: what is requested. `put` appends the payload, which has about `room` bytes.
    #[must_use]
    pub fn new(kind: u8, room: usize, put: impl FnOnce(&mut Vec<u8>)) -> Message {
        let mut bytes = Vec::with_capacity(HEAD + room);
        bytes.extend_from_slice(&[0; HEAD - 1]);
        bytes.push(kind);
        put(&mut bytes);
        Message(bytes)
    }

    /// Makes a reply. `put` appends the payload, which has about `room` bytes.
    #[must_use]
    pub fn reply(room: usize, put: impl FnOnce(&mut Vec<u8>)) -> Message {
        Message::new(REPLY, room, put)
    }

    /// Makes a refusal, which is sent in place of a reply.
    #[must_use]
    pub fn refusal(why: CallRefusal) -> Message {
        Message::new(why.code(), 0, |_| ())
    }

    /// Bytes of the payload.
    #[must_use]
    pub fn length(&self) -> usize {
        self.0.len().saturating_sub(HEAD)
    }

    /// As it is sent.
    pub(super) fn numbered(mut self, number: u64) -> Vec<u8> {
        // Longer ones are refused before they get here.
        let follow = u32::try_from(self.0.len().saturating_sub(LENGTH)).unwrap_or(u32::MAX);
        for (at, byte) in follow.to_be_bytes().into_iter().chain(number.to_be_bytes()).enumerate() {
            self.0[at] = byte;
        }
        self.0
    }
}

/// What stands in front of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) number: u64,
    pub(super) kind: u8,
    /// Bytes of the payload.
    pub(super) length: usize,
}

/// What a connection brings.
pub(super) struct Input {
    from: Reading,
    buffer: BytesMut,
    /// Longest payload that is taken.
    pub(super) longest: usize,
    /// Bytes that are to be passed over.
    skipped: usize,
    /// Bytes that the next payload lacks.
    missing: usize,
    stride: usize,
}

impl Input {
    pub(super) fn new(from: Reading, longest: usize) -> Input {
        Input { from, buffer: BytesMut::new(), longest, skipped: 0, missing: 0, stride: STRIDE }
    }

    /// What has come and was not taken.
    pub(super) fn here(&self) -> &[u8] {
        &self.buffer
    }

    /// Passes over bytes, also over those that are still to come.
    pub(super) fn skip(&mut self, bytes: usize) {
        self.skipped += bytes;
        let here = self.skipped.min(self.buffer.len());
        self.buffer.advance(here);
        self.skipped -= here;
    }

    /// Whether bytes are still to come that are passed over.
    pub(super) fn skips(&self) -> bool {
        self.skipped > 0
    }

    /// The head of the next message, if it has come. It is looked at before there is any memory for the rest.
    pub(super) fn head(&self) -> io::Result<Option<Head>> {
        let Some(head) = self.buffer.first_chunk::<HEAD>() else { return Ok(None) };
        let [a, b, c, d, number @ .., kind] = *head;
        let length = (u32::from_be_bytes([a, b, c, d]) as usize).checked_sub(HEAD - LENGTH);
        match length.filter(|length| *length <= self.longest) {
            Some(length) => Ok(Some(Head { number: u64::from_be_bytes(number), kind, length })),
            None => Err(io::Error::new(io::ErrorKind::InvalidData, "a message has an impossible length")),
        }
    }

    /// The payload behind this head, if all of it has come. Then it is taken.
    pub(super) fn payload(&mut self, head: &Head) -> Option<Bytes> {
        let end = HEAD + head.length;
        self.missing = end.saturating_sub(self.buffer.len());
        if self.missing > 0 {
            return None;
        }
        self.buffer.advance(HEAD);
        if head.length <= COPIED_MAX {
            let payload = Bytes::copy_from_slice(&self.buffer[..head.length]);
            self.buffer.advance(head.length);
            return Some(payload);
        }
        let payload = self.buffer.split_to(head.length).freeze();
        self.buffer = BytesMut::from(&self.buffer[..]);
        Some(payload)
    }

    /// Takes the next message, if it has come.
    pub(super) fn message(&mut self) -> io::Result<Option<(Head, Bytes)>> {
        let Some(head) = self.head()? else { return Ok(None) };
        Ok(self.payload(&head).map(|payload| (head, payload)))
    }

    /// Waits for more bytes. False: there will be none. Nothing is lost when the future is dropped.
    pub(super) async fn fill(&mut self) -> io::Result<bool> {
        self.buffer.reserve(self.missing.max(self.stride));
        let room = self.buffer.capacity() - self.buffer.len();
        let read = self.from.read_buf(&mut self.buffer).await?;
        if read > 0 {
            counts::READS.add();
        }
        if read == room {
            self.stride = (2 * self.stride).min(STRIDE_MAX);
        }
        self.skip(0);
        Ok(read > 0)
    }

    /// Gives memory back while nothing comes.
    pub(super) fn rest(&mut self) {
        if self.buffer.is_empty() {
            (self.buffer, self.stride) = (BytesMut::new(), STRIDE);
        }
    }
}

/// Where messages leave.
pub(super) struct Output {
    to: Writing,
    /// Whole messages.
    batch: Vec<u8>,
    /// Bytes of the batch that are gone.
    gone: usize,
}

impl Output {
    pub(super) fn new(to: Writing) -> Output {
        Output { to, batch: Vec::new(), gone: 0 }
    }

    /// Whether all has left.
    pub(super) fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Bytes of the batch, and how many of them are gone.
    pub(super) fn progress(&self) -> (usize, usize) {
        (self.batch.len(), self.gone)
    }

    /// Adds whole messages.
    pub(super) fn add(&mut self, messages: Vec<u8>) {
        append(&mut self.batch, messages);
    }

    /// Sends the batch. While it is pending, some of it may be gone: the next call goes on behind that.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.gone < self.batch.len() {
            let sent = ready!(Pin::new(&mut self.to).poll_write(cx, &self.batch[self.gone..]))?;
            counts::WRITES.add();
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.gone += sent;
        }
        ready!(Pin::new(&mut self.to).poll_flush(cx))?; // TLS may hold something back
        (self.batch, self.gone) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

/// Appends messages to others. Mostly there are none, and nothing is copied.
pub(super) fn append(to: &mut Vec<u8>, messages: Vec<u8>) {
    if to.is_empty() {
        *to = messages;
    } else {
        to.extend_from_slice(&messages);
    }
}
