//! The side that sends requests.
//!
//! A caller that finds the socket free writes to it. What others send meanwhile gathers, and goes with its next write,
//! or with one of the connection's task: that also goes on when the socket is full. It reads the replies.

use super::{
    CallRefusal, MAGIC, counts,
    message::{HEAD, Head, Input, Message, Output, REPLY, append},
};
use crate::{
    WireStream,
    stream::{Reading, Writing},
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    mem::{replace, take},
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep_until},
};

/// A server that has sent nothing for this long is pinged.
const SILENT: Duration = Duration::from_secs(2);
/// It responds within this time, or the connection is given up.
const PATIENCE: Duration = Duration::from_secs(2);
/// Bytes that wait for a socket. Callers with more wait themselves.
const QUEUED_MAX: usize = 16 << 20;
/// Writes of one caller: its own message, and then what others have sent meanwhile.
const WRITES_MAX: usize = 4;

/// Why a call got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallFault {
    /// It surely did not leave.
    #[error("the connection has ended")]
    Unsent,
    /// It may have been executed.
    #[error("the connection broke")]
    Lost,
    /// It surely did not leave.
    #[error("a message of {0} bytes is above the limit")]
    TooLong(usize),
    /// The server says why.
    #[error(transparent)]
    Refused(#[from] CallRefusal),
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenFault {
    /// The server is of an earlier version.
    #[error("the server takes no calls without HTTP")]
    OtherSpeech,
    /// The connection broke before the server had replied.
    #[error("the connection broke")]
    Broken,
    /// The server does not take this caller, and says why.
    #[error("{1}")]
    Refused(CallRefusal, String),
}

impl From<io::Error> for OpenFault {
    fn from(_: io::Error) -> OpenFault {
        OpenFault::Broken
    }
}

type CallResult = Result<Bytes, CallFault>;

/// A connection to a server. It ends when this is dropped.
pub struct Caller(Arc<CallerState>);

struct CallerState {
    longest: usize,
    calls: Mutex<OpenCalls>,
    outbox: Mutex<Outbox>,
    /// Bytes that may still be queued. Closed when the connection ends.
    room: Semaphore,
}

struct OpenCalls {
    /// Number of the last one.
    last: u64,
    /// The calls without a reply; None = the connection has ended.
    waiting: Option<HashMap<u64, oneshot::Sender<CallResult>>>,
}

struct Outbox {
    turn: Turn,
    /// Messages for the next write.
    queued: Vec<u8>,
    /// The connection's task.
    task: Option<Waker>,
}

/// Who writes.
enum Turn {
    /// The next caller.
    Free(Output),
    /// A caller or the connection's task does, and takes along what is queued.
    Taken,
    /// The connection's task. `full`: as soon as the socket takes more.
    Task { output: Output, full: bool },
    /// The connection has ended.
    Over,
}

/// Removes a call when its caller stops waiting.
struct ForgetCall<'a> {
    state: &'a CallerState,
    number: u64,
}

impl Drop for ForgetCall<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.state.calls.lock().waiting.as_mut() {
            waiting.remove(&self.number);
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Caller {
    /// Does the handshake with a server, whose replies have at most `longest` bytes. The caller limits the time.
    ///
    /// # Errors
    /// See [`OpenFault`].
    pub async fn open(stream: WireStream, handshake: Message, longest: usize) -> Result<Caller, OpenFault> {
        let (from, to) = stream.halves();
        Caller::between(from, to, handshake, longest).await
    }

    pub(super) async fn between(
        from: Reading,
        to: Writing,
        handshake: Message,
        longest: usize,
    ) -> Result<Caller, OpenFault> {
        let (mut input, mut output) = (Input::new(from, longest), Output::new(to));
        output.add([&MAGIC[..], &handshake.numbered(0)].concat());
        poll_fn(|cx| output.poll(cx)).await?;
        while input.here().len() < MAGIC.len() {
            if !input.fill().await? {
                return Err(OpenFault::Broken);
            }
            if !input.here().iter().zip(MAGIC).all(|(here, magic)| *here == magic) {
                return Err(OpenFault::OtherSpeech);
            }
        }
        input.skip(MAGIC.len());
        let (head, text) = loop {
            match input.message()? {
                Some(message) => break message,
                None if input.fill().await? => {}
                None => return Err(OpenFault::Broken),
            }
        };
        if head.kind != REPLY {
            let why = CallRefusal::of(head.kind).unwrap_or(CallRefusal::Unwanted);
            return Err(OpenFault::Refused(why, String::from_utf8_lossy(&text).into_owned()));
        }
        counts::CONNECTIONS.add();
        let state = Arc::new(CallerState {
            longest,
            calls: Mutex::new(OpenCalls { last: 0, waiting: Some(HashMap::new()) }),
            outbox: Mutex::new(Outbox { turn: Turn::Free(output), queued: Vec::new(), task: None }),
            room: Semaphore::new(QUEUED_MAX.max(HEAD + longest)),
        });
        tokio::spawn(Caller(Arc::clone(&state)).attend(input));
        Ok(Caller(state))
    }

    /// Whether calls can be sent, as far as is known.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.0.room.is_closed()
    }

    /// Sends a request, and waits for the payload of its reply. The future may be dropped at any time; the server then
    /// executes what it has got.
    ///
    /// # Errors
    /// See [`CallFault`].
    pub async fn call(&self, request: Message) -> Result<Bytes, CallFault> {
        let state = &*self.0;
        if request.length() > state.longest {
            return Err(CallFault::TooLong(request.length()));
        }
        let bytes = u32::try_from(HEAD + request.length()).unwrap_or(u32::MAX);
        let room = state.room.acquire_many(bytes).await.map_err(|_| CallFault::Unsent)?;
        room.forget(); // it is given back when the message has left
        let (number, reply) = state.begin().ok_or(CallFault::Unsent)?;
        let _forget = ForgetCall { state, number };
        if !state.send(request.numbered(number)) {
            return Err(CallFault::Unsent);
        }
        counts::CALLS.add();
        reply.await.unwrap_or(Err(CallFault::Lost))
    }

    /// The connection's task: reads replies, writes what callers could not, and checks whether the server is there.
    async fn attend(self, mut input: Input) {
        let state = &*self.0;
        let (mut heard, mut asked) = (Instant::now(), None::<Instant>);
        let mut look = pin!(sleep_until(heard + SILENT));
        loop {
            tokio::select! {
                biased;
                goes_on = poll_fn(|cx| state.poll_rest(cx, &mut heard)) => {
                    if !goes_on {
                        return;
                    }
                }
                read = input.fill() => {
                    heard = Instant::now();
                    if !read.is_ok_and(|more| more && state.deliver(&mut input).is_ok()) {
                        return;
                    }
                }
                () = &mut look => {
                    let quiet = heard.elapsed() >= SILENT;
                    if quiet && asked > Some(heard) {
                        return;
                    }
                    let next = if quiet { Instant::now() + PATIENCE } else { heard + SILENT };
                    look.as_mut().reset(next);
                    input.rest();
                    if quiet {
                        asked = Some(Instant::now());
                        state.ask();
                    }
                }
            }
        }
    }
}

#[cfg(test)]
impl Caller {
    /// Calls that wait for a reply, or for the socket. Others wait for room.
    pub(super) fn under_way(&self) -> usize {
        self.0.calls.lock().waiting.as_ref().map_or(0, HashMap::len)
    }
}

impl CallerState {
    /// A number for a call, and where its reply arrives.
    fn begin(&self) -> Option<(u64, oneshot::Receiver<CallResult>)> {
        let mut calls = self.calls.lock();
        let OpenCalls { last, waiting } = &mut *calls;
        let waiting = waiting.as_mut()?;
        let (tell, reply) = oneshot::channel();
        *last += 1;
        waiting.insert(*last, tell);
        Some((*last, reply))
    }

    /// Sends a whole message, or leaves it to who writes now. False: the connection has ended, and nothing was sent.
    fn send(&self, message: Vec<u8>) -> bool {
        let mut output = {
            let mut outbox = self.outbox.lock();
            match replace(&mut outbox.turn, Turn::Taken) {
                Turn::Free(output) => output,
                Turn::Over => {
                    outbox.turn = Turn::Over;
                    return false;
                }
                busy => {
                    outbox.turn = busy;
                    append(&mut outbox.queued, message);
                    return true;
                }
            }
        };
        output.add(message);
        for _ in 0..WRITES_MAX {
            // The socket wakes no task for this: if it is full, the connection's task asks it again.
            let full = match self.write(&mut output, &mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Ok(())) => false,
                Poll::Ready(Err(_)) => {
                    self.end(); // this caller learns of it like all others
                    return true;
                }
                Poll::Pending => true,
            };
            let mut outbox = self.outbox.lock();
            if matches!(outbox.turn, Turn::Over) {
                return true;
            }
            if full {
                leave_to_task(outbox, output, full);
                return true;
            }
            if outbox.queued.is_empty() {
                outbox.turn = Turn::Free(output);
                return true;
            }
            output.add(take(&mut outbox.queued));
        }
        let outbox = self.outbox.lock();
        if !matches!(outbox.turn, Turn::Over) {
            leave_to_task(outbox, output, false);
        }
        true
    }

    /// Writes, and gives back the room of what has left.
    fn write(&self, output: &mut Output, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (bytes, _) = output.progress();
        let wrote = output.poll(cx);
        if matches!(wrote, Poll::Ready(Ok(()))) {
            self.room.add_permits(bytes);
        }
        wrote
    }

    /// Writes what callers have left to the connection's task. True: the socket has taken some, and is to be asked
    /// again. False: the connection has ended.
    fn poll_rest(&self, cx: &mut Context<'_>, heard: &mut Instant) -> Poll<bool> {
        let (mut output, was_full) = {
            let mut outbox = self.outbox.lock();
            if !outbox.task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
                outbox.task = Some(cx.waker().clone());
            }
            match replace(&mut outbox.turn, Turn::Taken) {
                Turn::Task { mut output, full } => {
                    if output.is_empty() {
                        output.add(take(&mut outbox.queued));
                    }
                    (output, full)
                }
                other => {
                    let over = matches!(other, Turn::Over);
                    outbox.turn = other;
                    return if over { Poll::Ready(false) } else { Poll::Pending };
                }
            }
        };
        let before = output.progress();
        let wrote = self.write(&mut output, cx);
        if matches!(wrote, Poll::Ready(Err(_))) {
            return Poll::Ready(false);
        }
        let moved = output.progress() != before;
        if moved && was_full {
            *heard = Instant::now(); // the other machine takes bytes; what it sends may be behind the replies to them
        }
        let mut outbox = self.outbox.lock();
        if matches!(outbox.turn, Turn::Over) {
            return Poll::Ready(false);
        }
        let more = wrote.is_ready() && !outbox.queued.is_empty();
        let full = wrote.is_pending();
        outbox.turn = if more || full { Turn::Task { output, full } } else { Turn::Free(output) };
        if moved || more { Poll::Ready(true) } else { Poll::Pending }
    }

    /// Pings the server. What is queued serves as a ping, too.
    fn ask(&self) {
        let Ok(room) = self.room.try_acquire_many(HEAD as u32) else { return };
        room.forget();
        self.send(Message::new(0, 0, |_| ()).numbered(0));
    }

    /// Delivers the replies that have come.
    fn deliver(&self, input: &mut Input) -> io::Result<()> {
        while let Some((Head { number, kind, .. }, payload)) = input.message()? {
            let caller = self.calls.lock().waiting.as_mut().and_then(|waiting| waiting.remove(&number));
            let Some(caller) = caller else { continue }; // it has given up, or the server only says that it is there
            let reply = match CallRefusal::of(kind) {
                _ if kind == REPLY => Ok(payload),
                Some(why) => Err(CallFault::Refused(why)),
                None => Err(CallFault::Lost),
            };
            let _ = caller.send(reply);
        }
        Ok(())
    }

    /// Ends the connection. Each call without a reply is notified.
    fn end(&self) {
        let (before, task) = {
            let mut outbox = self.outbox.lock();
            outbox.queued = Vec::new();
            (replace(&mut outbox.turn, Turn::Over), outbox.task.take())
        };
        drop(before); // and with it the socket
        self.room.close();
        let waiting = self.calls.lock().waiting.take();
        drop(waiting);
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// Has the connection's task write the rest.
fn leave_to_task(mut outbox: MutexGuard<'_, Outbox>, output: Output, full: bool) {
    outbox.turn = Turn::Task { output, full };
    let task = outbox.task.clone();
    drop(outbox); // a runtime that ends may drop the task here, which needs the lock
    if let Some(task) = task {
        task.wake();
    }
}
