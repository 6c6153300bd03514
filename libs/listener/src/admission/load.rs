//! Memory that the requests of known callers take, and the replies that they have not fetched yet. Each caller has a
//! share, and so have all together. What is beyond it is refused, and its sender retries.

use super::{AdmissionState, book::CredentialOwner};
use bytes::Bytes;
use fusefs_types::limits;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tonic::{Status, body::Body, codegen::http::Response};

/// What a request takes, with a small message and a small reply. So no request is executed and then refused because
/// there is no room for a small reply.
const REQUEST_BYTES: usize = 32 << 10;
/// Longest message or reply that counts as small.
const SMALL_BYTES: usize = 8 << 10;
/// A caller may always have as much: its event streams, and a command of any length.
const ALWAYS_BYTES: usize = 2 << 20;
/// Most of one caller, which is 4096 small requests.
const CALLER_BYTES_MAX: usize = 128 << 20;
/// What callers have beyond [`ALWAYS_BYTES`], all together. Those that want more than that share it equally.
const SHARED_BYTES_MAX: usize = 512 << 20;

/// Bytes of each caller that has a request under way. Decides; the rest of the module acts.
#[derive(Default)]
pub(super) struct Loads {
    callers: HashMap<CredentialOwner, usize>,
    /// What they have beyond [`ALWAYS_BYTES`], and how many of them have that.
    shared: usize,
    greedy: usize,
}

/// The part of a caller's bytes that it shares with others.
fn beyond(own: usize) -> usize {
    own.saturating_sub(ALWAYS_BYTES)
}

/// What a message or a reply takes.
pub(super) fn room(length: usize) -> usize {
    if length > SMALL_BYTES { length } else { 0 }
}

impl Loads {
    /// Whether a caller may have so much more now. Then it has.
    fn take(&mut self, caller: CredentialOwner, bytes: usize) -> bool {
        let before = self.callers.get(&caller).copied().unwrap_or(0);
        let own = before + bytes;
        let greedy = self.greedy + usize::from(beyond(before) == 0 && beyond(own) > 0);
        let shared = self.shared + beyond(own) - beyond(before);
        let share = CALLER_BYTES_MAX.min(ALWAYS_BYTES + SHARED_BYTES_MAX / greedy.max(1));
        let fits = beyond(own) == 0 || (own <= share && shared <= SHARED_BYTES_MAX);
        if fits {
            (self.greedy, self.shared) = (greedy, shared);
            self.callers.insert(caller, own);
        }
        fits
    }

    fn is_greedy(&self, caller: CredentialOwner) -> bool {
        self.callers.get(&caller).is_some_and(|own| beyond(*own) > 0)
    }

    fn give_back(&mut self, caller: CredentialOwner, bytes: usize) {
        let before = self.callers.get(&caller).copied().unwrap_or(0);
        let own = before.saturating_sub(bytes);
        self.greedy -= usize::from(beyond(before) > 0 && beyond(own) == 0);
        self.shared -= beyond(before) - beyond(own);
        if own == 0 {
            self.callers.remove(&caller);
        } else {
            self.callers.insert(caller, own);
        }
    }
}

/// Where a body of gRPC is in its messages. Each of them is behind 5 bytes, of which the last 4 are its length.
#[derive(Default)]
struct Messages {
    head: [u8; 5],
    /// Bytes of the head that have come.
    has: usize,
    /// Bytes of the message that are still to come.
    left: usize,
}

impl Messages {
    /// Passes over the next bytes. Returns the length of the last message that begins there.
    fn pass(&mut self, mut bytes: &[u8]) -> Option<usize> {
        let mut begun = None;
        while let Some((first, rest)) = bytes.split_first() {
            if self.left > 0 {
                let passed = self.left.min(bytes.len());
                self.left -= passed;
                bytes = &bytes[passed..];
                continue;
            }
            self.head[self.has] = *first;
            self.has += 1;
            bytes = rest;
            if self.has == self.head.len() {
                let [_, length @ ..] = self.head;
                (self.has, self.left) = (0, u32::from_be_bytes(length) as usize);
                begun = Some(self.left);
            }
        }
        begun
    }
}

/// What one request takes, until its reply has been sent.
pub(super) struct RequestLoad {
    admission: Arc<AdmissionState>,
    caller: CredentialOwner,
    bytes: AtomicUsize,
    /// With it, its caller had more than [`ALWAYS_BYTES`] under way.
    pub(super) is_greedy: bool,
}

impl Drop for RequestLoad {
    fn drop(&mut self) {
        self.admission.loads.lock().give_back(self.caller, *self.bytes.get_mut());
    }
}

/// The reply to a caller that has too much under way. Clients retry after a pause; those of earlier versions take it
/// for a server that is unreachable.
pub(super) fn refusal() -> Status {
    Status::resource_exhausted("too many requests of this caller are under way, or answers that it does not fetch")
}

impl RequestLoad {
    /// None: the caller has too much under way.
    pub(super) fn begin(admission: &Arc<AdmissionState>, caller: CredentialOwner) -> Option<Arc<RequestLoad>> {
        let is_greedy = {
            let mut loads = admission.loads.lock();
            loads.take(caller, REQUEST_BYTES).then(|| loads.is_greedy(caller))?
        };
        Some(Arc::new(RequestLoad {
            admission: admission.clone(),
            caller,
            bytes: AtomicUsize::new(REQUEST_BYTES),
            is_greedy,
        }))
    }

    /// Whether it may take so much more.
    pub(super) fn take(&self, bytes: usize) -> bool {
        let fits = bytes == 0 || self.admission.loads.lock().take(self.caller, bytes);
        if fits {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    fn give_back(&self, bytes: usize) {
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.admission.loads.lock().give_back(self.caller, bytes);
        }
    }

    /// A request's body that takes room for a message when that begins. The next one of a stream takes its place.
    pub(super) fn request(self: Arc<Self>, body: Body) -> Body {
        let (mut messages, mut held) = (Messages::default(), 0);
        Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
            let frame = frame?;
            if let Some(length) = frame.data_ref().and_then(|bytes| messages.pass(bytes)) {
                self.give_back(std::mem::take(&mut held));
                let bytes = room(length.min(limits::GRPC_MESSAGE_BYTES_MAX)); // longer ones are refused by their head
                if !self.take(bytes) {
                    return Err(refusal());
                }
                held = bytes;
            }
            Ok(frame)
        })))
    }

    /// A reply that takes room until it is sent. The part that is ready at once lies in memory, whether its caller
    /// reads or not.
    pub(super) fn reply(self: Arc<Self>, reply: Response<Body>) -> Response<Body> {
        let (head, mut body) = reply.into_parts();
        let first = match body.frame().now_or_never() {
            Some(None) => return Response::from_parts(head, Body::empty()),
            Some(first) => first,
            None => None, // a stream that waits for events
        };
        let bytes = first.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        if !self.take(room(bytes)) {
            return refusal().into_http();
        }
        let all = stream::iter(first).chain(BodyStream::new(body));
        Response::from_parts(
            head,
            Body::new(StreamBody::new(all.map(move |frame| {
                let _ = &self;
                frame
            }))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::SessionId;

    fn session(n: u128) -> CredentialOwner {
        CredentialOwner::Session(SessionId(n))
    }

    /// Checks: SEMANTICS token-scope.
    #[test]
    fn a_greedy_caller_leaves_room_for_the_others() {
        let mut loads = Loads::default();
        let fill = |loads: &mut Loads, caller| (0..).take_while(|_| loads.take(caller, REQUEST_BYTES)).count();
        assert_eq!(fill(&mut loads, session(0)), 4096);
        let greedy: usize = (1..256).map(|n| fill(&mut loads, session(n))).sum();
        assert!((4096 + greedy) * REQUEST_BYTES <= SHARED_BYTES_MAX + 256 * ALWAYS_BYTES, "{greedy}");
        assert!(loads.take(session(999), ALWAYS_BYTES), "a command of any length");
        assert!(!loads.take(session(999), 1), "more than that is for others, too");
        for n in (0..256).chain([999]) {
            let all = loads.callers[&session(n)];
            loads.give_back(session(n), all);
        }
        assert_eq!((loads.shared, loads.greedy, loads.callers.len()), (0, 0, 0));
        assert!(loads.take(session(999), CALLER_BYTES_MAX));
    }

    #[test]
    fn a_crowd_of_busy_callers_shares_all_room() {
        let mut loads = Loads::default();
        // 80 requests of each: 16 more than it may always have.
        assert!((0..80).all(|_| (1..=1024).all(|n| loads.take(session(n), REQUEST_BYTES))));
        assert!(!loads.take(session(1), REQUEST_BYTES));
    }

    #[test]
    fn many_idle_callers_take_nothing_from_a_busy_one() {
        let mut loads = Loads::default();
        assert!((1..100_000).all(|n| loads.take(session(n), REQUEST_BYTES)), "their event streams");
        assert!(loads.take(session(0), CALLER_BYTES_MAX));
    }

    #[test]
    fn messages_are_found_however_a_body_is_cut() {
        let long = [&[0u8, 0, 0, 1, 0][..], &[7; 256][..]].concat();
        let body = [&[0u8, 0, 0, 0, 2, 8, 8][..], &[0; 5][..], &long[..]].concat();
        for cut in 1..body.len() {
            let mut messages = Messages::default();
            let begun: Vec<usize> = body.chunks(cut).filter_map(|part| messages.pass(part)).collect();
            assert_eq!((begun.last(), messages.has, messages.left), (Some(&256), 0, 0), "{cut}");
            assert!(cut > 1 || begun == [2, 0, 256]);
        }
    }
}
