//! Connects the blocking code that writes and reads a partition's state with the tasks that talk to the store.

use super::objects::PAYLOAD_BYTES;
use bytes::{Buf, Bytes};
use std::io;
use tokio::sync::mpsc::{
    self, Receiver, Sender,
    error::{TryRecvError, TrySendError},
};

/// Objects that wait between the two sides.
const WAITING_MAX: usize = 1;
/// The same in the simulation, where one side runs to its end before the other begins.
const WAITING_INLINE_MAX: usize = 1 << 20;

pub(super) fn channel<T>(inline: bool) -> (Sender<T>, Receiver<T>) {
    mpsc::channel(if inline { WAITING_INLINE_MAX } else { WAITING_MAX })
}

/// Cuts a stream into the payloads of objects. Each is sent with whether it is the last.
pub(super) struct PayloadWriter {
    to: Sender<(Vec<u8>, bool)>,
    payload: Vec<u8>,
}

impl PayloadWriter {
    pub(super) fn new(to: Sender<(Vec<u8>, bool)>) -> PayloadWriter {
        PayloadWriter { to, payload: Vec::new() }
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.send(true)
    }

    fn send(&mut self, is_last: bool) -> io::Result<()> {
        let sent = match self.to.try_send((std::mem::take(&mut self.payload), is_last)) {
            Err(TrySendError::Full(payload)) => self.to.blocking_send(payload).is_ok(),
            sent => sent.is_ok(),
        };
        if sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

impl io::Write for PayloadWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.payload.len() == PAYLOAD_BYTES {
            self.send(false)?;
        }
        let taken = bytes.len().min(PAYLOAD_BYTES - self.payload.len());
        self.payload.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Joins the payloads of objects into a stream.
pub(super) struct PayloadReader {
    from: Receiver<(String, Bytes)>,
    /// Key of the object that is being read.
    pub key: String,
    payload: Bytes,
}

impl PayloadReader {
    pub(super) fn new(from: Receiver<(String, Bytes)>) -> PayloadReader {
        PayloadReader { from, key: String::new(), payload: Bytes::new() }
    }
}

impl io::Read for PayloadReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.payload.is_empty() {
            let next = match self.from.try_recv() {
                Err(TryRecvError::Empty) => self.from.blocking_recv(),
                next => next.ok(),
            };
            let Some(next) = next else { return Ok(0) };
            (self.key, self.payload) = next;
        }
        let taken = into.len().min(self.payload.len());
        self.payload.copy_to_slice(&mut into[..taken]);
        Ok(taken)
    }
}
