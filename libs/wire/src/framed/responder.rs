//! The side that responds: one task for a connection. It reads requests, begins each of them, and sends the replies.
//! What is ready at the same time leaves in one write.

use super::{
    CallRefusal, MAGIC,
    message::{HEAD, Head, Input, Message, Output},
    running::RunningCalls,
};
use crate::{
    WireStream,
    stream::{Reading, Writing},
};
use bytes::Bytes;
use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// The longest handshake: an unauthenticated client has sent it.
const HANDSHAKE_BYTES_MAX: usize = 4 << 10;
/// A caller that has sent nothing for this long is gone: callers ping the server every few seconds.
const SILENT_MAX: Duration = Duration::from_secs(30);
/// While a request is arriving, the caller is notified this often that the server is there.
const REASSURE: Duration = Duration::from_secs(1);
/// Messages that are handled before the replies to the first of them leave. While they cannot, no request is read.
const TOGETHER_MAX: usize = 16;
/// Calls of a connection at a time. Those of a mount have a lower limit (`CallHandler::admit`).
const CALLS_MAX: usize = 16 << 10;

/// A call under way. It yields the reply, and what the call has taken of the server. The connection's task
/// goes on with it, and drops it when the caller is gone. So what computes for long, blocks, or must not end in the
/// middle belongs into a task of its own.
pub type PendingReply<L> = Pin<Box<dyn Future<Output = (Message, L)> + Send>>;

/// What a server does with the calls of one connection.
pub trait CallHandler: Send + Sync {
    /// What a call takes of the server, until its reply has been sent.
    type Load: Send;

    /// Whether a request of so many bytes is taken. They are not in memory yet.
    ///
    /// # Errors
    /// The caller is notified. After `Ending` the connection ends, as soon as the calls before have their replies.
    fn admit(&self, bytes: usize) -> Result<Self::Load, CallRefusal>;

    /// Begins a call. `kind`: what is requested.
    fn reply(&self, kind: u8, request: Bytes, load: Self::Load) -> PendingReply<Self::Load>;
}

/// The first message of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// What the connection is for.
    pub kind: u8,
    /// Who calls.
    pub payload: Bytes,
}

/// A connection whose caller has sent its handshake.
pub struct Responder {
    input: Input,
    output: Output,
}

/// A call under way, with its number.
struct Numbered<L> {
    number: u64,
    call: PendingReply<L>,
}

impl<L> Future for Numbered<L> {
    type Output = (u64, Message, L);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let number = self.number;
        self.call.as_mut().poll(cx).map(|(reply, load)| (number, reply, load))
    }
}

impl Responder {
    /// Reads who calls, behind the first bytes of a connection ([`super::speech`]).
    ///
    /// # Errors
    /// The connection broke, or brought no handshake.
    pub async fn meet(stream: WireStream) -> io::Result<(Responder, Handshake)> {
        let (from, to) = stream.halves();
        Responder::between(from, to).await
    }

    pub(super) async fn between(from: Reading, to: Writing) -> io::Result<(Responder, Handshake)> {
        let (mut input, output) = (Input::new(from, HANDSHAKE_BYTES_MAX), Output::new(to));
        loop {
            match input.message()? {
                Some((Head { number: 0, kind, .. }, payload)) => {
                    return Ok((Responder { input, output }, Handshake { kind, payload }));
                }
                None if input.fill().await? => {}
                _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "there is no handshake")),
            }
        }
    }

    /// Refuses the caller. `text` is for users.
    pub async fn refuse(mut self, why: CallRefusal, text: &str) {
        let refusal = Message::new(why.code(), text.len(), |out| out.extend_from_slice(text.as_bytes()));
        self.output.add([&MAGIC[..], &refusal.numbered(0)].concat());
        let _ = poll_fn(|cx| self.output.poll(cx)).await; // the caller may be gone
    }

    /// Serves calls until the caller is gone, or until `stop` resolves and those that are here have their replies.
    /// Requests have at most `longest` bytes, and so do replies.
    pub async fn serve<A: CallHandler>(mut self, replies: A, longest: usize, stop: impl Future<Output = ()> + Send) {
        self.input.longest = longest;
        self.output.add([&MAGIC[..], &Message::reply(0, |_| ()).numbered(0)].concat());
        let Responder { input, output } = self;
        let (calls, held) = (RunningCalls::new(), Vec::new());
        let mut serving =
            ServedConnection { input, output, replies, calls, admitted: None, held, waits: 0, reads: true };
        let _ = serving.run(stop).await; // when the connection broke, the caller is gone, too
    }
}

/// A connection while it is served.
struct ServedConnection<A: CallHandler> {
    input: Input,
    output: Output,
    replies: A,
    calls: RunningCalls<Numbered<A::Load>>,
    /// The next request has been admitted, and not all of it is here.
    admitted: Option<A::Load>,
    /// What the calls whose replies are in `output` have taken.
    held: Vec<A::Load>,
    /// Messages that were handled since a reply has been waiting in `output`.
    waits: usize,
    /// More requests are taken.
    reads: bool,
}

impl<A: CallHandler> ServedConnection<A> {
    async fn run(&mut self, stop: impl Future<Output = ()> + Send) -> io::Result<()> {
        let (mut stop, mut heard, mut fetched) = (pin!(stop), Instant::now(), 0);
        let (mut look, mut reassured) = (pin!(sleep_until(heard + SILENT_MAX)), heard);
        loop {
            if self.waits >= TOGETHER_MAX {
                self.send()?;
            }
            self.begin()?;
            // A caller that is in the middle of a refused request would find its connection broken, not the refusal.
            let takes = self.takes() || self.input.skips();
            if !self.reads && !takes && self.calls.is_empty() && self.output.is_empty() {
                return Ok(());
            }
            tokio::select! {
                biased;
                // This is first, even while the caller does not fetch its replies: calls hold what others wait for.
                Some((number, reply, load)) = self.calls.next(), if !self.calls.is_empty() => {
                    self.add(number, reply);
                    self.held.push(load);
                }
                more = self.input.fill(), if takes => {
                    if !more? {
                        return Ok(());
                    }
                    heard = Instant::now();
                    // The caller's own probe is queued behind this request, which may take seconds on a slow link.
                    if self.admitted.is_some() && heard >= reassured + REASSURE {
                        reassured = heard;
                        self.add(0, Message::reply(0, |_| ()));
                    }
                }
                // Nothing else is ready, so the replies are sent.
                sent = poll_fn(|cx| self.output.poll(cx)), if !self.output.is_empty() => {
                    sent?;
                    self.sent();
                }
                () = &mut stop, if self.reads => self.reads = false,
                () = &mut look => {
                    // A caller that fetches its replies slowly is there, and is not read meanwhile.
                    let (_, gone) = self.output.progress();
                    if gone != fetched {
                        (heard, fetched) = (Instant::now(), gone);
                    }
                    if heard.elapsed() >= SILENT_MAX {
                        return Ok(());
                    }
                    self.input.rest();
                    look.as_mut().reset(heard + SILENT_MAX);
                }
            }
        }
    }

    /// Whether requests are read now.
    fn takes(&self) -> bool {
        self.reads && self.waits < TOGETHER_MAX && self.calls.len() < CALLS_MAX
    }

    /// Begins the calls whose requests are here.
    fn begin(&mut self) -> io::Result<()> {
        while self.takes() {
            let Some(head) = self.input.head()? else { return Ok(()) };
            if head.number == 0 {
                self.input.skip(HEAD + head.length); // this version's callers send no payload here
                self.add(0, Message::reply(0, |_| ()));
                continue;
            }
            let load = match self.admitted.take().map_or_else(|| self.replies.admit(head.length), Ok) {
                Ok(load) => load,
                Err(why) => {
                    self.input.skip(HEAD + head.length);
                    self.add(head.number, Message::refusal(why));
                    self.reads &= why != CallRefusal::Ending;
                    continue;
                }
            };
            let Some(request) = self.input.payload(&head) else {
                self.admitted = Some(load);
                return Ok(());
            };
            self.calls.push(Numbered { number: head.number, call: self.replies.reply(head.kind, request, load) });
            self.waits += usize::from(!self.output.is_empty());
        }
        Ok(())
    }

    fn add(&mut self, number: u64, reply: Message) {
        let fits = reply.length() <= self.input.longest;
        let reply = if fits { reply } else { Message::refusal(CallRefusal::TooLong) };
        self.output.add(reply.numbered(number));
        self.waits += 1;
    }

    /// Sends replies, as far as the socket takes them now.
    fn send(&mut self) -> io::Result<()> {
        if let Poll::Ready(sent) = self.output.poll(&mut Context::from_waker(Waker::noop())) {
            sent?;
            self.sent();
        }
        Ok(())
    }

    fn sent(&mut self) {
        self.held.clear();
        self.waits = 0;
    }
}
