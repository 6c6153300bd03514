//! Connections to metanodes without HTTP, for what a mount does all the time. They are made beside the calls: until one
//! is there, and where a metanode is of an earlier version, gRPC carries the operations.

use crate::transport::CallError;
use fusefs_proto::{convert::common::envelope as to_wire, framed};
use fusefs_types::{FsError, limits, ops::Envelope};
use fusefs_wire::{
    Networking,
    framed::{CallFault, CallRefusal, Caller, Message, OpenFault},
};
use parking_lot::{Mutex, RwLock};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// Limit of a TCP connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Within this time a metanode has taken the connection, or it is tried again later.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a try in vain.
const AGAIN: Duration = Duration::from_secs(1);
/// The same where the metanode or a proxy speaks gRPC alone: it may be upgraded.
const EARLIER: Duration = Duration::from_secs(10);
/// At most so many addresses are remembered. A full pool starts over, which is rare: metanodes seldom move.
const POOL_MAX: usize = 1024;

/// The connections of a process.
#[derive(Default)]
pub(crate) struct Callers(RwLock<BTreeMap<String, Arc<ServerWay>>>);

/// The way to one address.
#[derive(Default)]
struct ServerWay(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    New,
    /// A task tries.
    Opening,
    Open(Arc<Caller>),
    /// Not to be tried before.
    Closed(Instant),
}

impl Callers {
    /// The connection to a metanode, if there is one. Else a task makes it, and shows the credential in `envelope`.
    /// Only sessions have one: commands ask once and end.
    pub(crate) fn to(&self, addr: &str, envelope: &Envelope, networking: &Networking) -> Option<Arc<Caller>> {
        if envelope.session.0 == 0 {
            return None;
        }
        let server = self.server(addr);
        if let Some(known) = server.known() {
            return known;
        }
        tokio::spawn(open(server, addr.to_owned(), handshake(envelope), networking.clone()));
        None
    }

    fn server(&self, addr: &str) -> Arc<ServerWay> {
        if let Some(server) = self.0.read().get(addr) {
            return server.clone();
        }
        let mut all = self.0.write();
        if all.len() >= POOL_MAX && !all.contains_key(addr) {
            all.clear(); // calls under way keep theirs
        }
        all.entry(addr.to_owned()).or_default().clone()
    }
}

impl ServerWay {
    /// The connection, or none for now. None at all: the caller of this has to have one made.
    fn known(&self) -> Option<Option<Arc<Caller>>> {
        let mut state = self.0.lock();
        let due = match &*state {
            State::Open(caller) if caller.is_open() => return Some(Some(caller.clone())),
            State::New | State::Open(_) => true,
            State::Opening => false,
            State::Closed(until) => Instant::now() >= *until,
        };
        if !due {
            return Some(None);
        }
        *state = State::Opening;
        None
    }
}

/// Says who calls. What a request may do is decided by its own envelope.
fn handshake(envelope: &Envelope) -> Message {
    let Envelope { cluster, volume, session, credential, .. } = envelope.clone();
    let who = to_wire(&Envelope { cluster, volume, session, credential, ..Envelope::default() });
    message(framed::CLIENT, &who)
}

/// A request as it is sent.
pub(crate) fn message(kind: u8, request: &impl prost::Message) -> Message {
    Message::new(kind, request.encoded_len(), |out| framed::put(request, out))
}

async fn open(server: Arc<ServerWay>, addr: String, handshake: Message, networking: Networking) {
    let opening = async {
        let stream = networking.connect(&addr, CONNECT_TIMEOUT).await.map_err(|_| AGAIN)?;
        let opened = Caller::open(stream, handshake, limits::GRPC_MESSAGE_BYTES_MAX).await;
        opened.map_err(|fault| if matches!(fault, OpenFault::Refused(..)) { AGAIN } else { EARLIER })
    };
    let opened = timeout(OPEN_TIMEOUT, opening).await.unwrap_or(Err(AGAIN));
    *server.0.lock() = match opened {
        Ok(caller) => State::Open(Arc::new(caller)),
        Err(pause) => State::Closed(Instant::now() + pause),
    };
}

/// What a fault means for an operation. None: the metanode surely has not executed it, and gRPC may carry it.
pub(crate) fn failed(fault: CallFault) -> Option<CallError> {
    let error = match fault {
        CallFault::Unsent | CallFault::Refused(CallRefusal::Ending | CallRefusal::Unknown) => return None,
        CallFault::TooLong(_) | CallFault::Refused(CallRefusal::TooLong) => FsError::TooBig,
        // It is there, and leads as before.
        CallFault::Refused(CallRefusal::Busy) => FsError::Overloaded,
        CallFault::Lost | CallFault::Refused(_) => FsError::Unavailable,
    };
    Some(CallError { error, unsent: false, reason: fault.to_string(), cause: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::SessionId;

    #[test]
    fn only_what_was_surely_not_executed_is_sent_another_way() {
        let meaning = |fault| failed(fault).map(|e| (e.error, e.unsent));
        for refusal in [CallRefusal::Ending, CallRefusal::Unknown] {
            assert_eq!(meaning(CallFault::Refused(refusal)), None);
        }
        assert_eq!(meaning(CallFault::Unsent), None);
        assert_eq!(meaning(CallFault::Lost), Some((FsError::Unavailable, false)));
        assert_eq!(meaning(CallFault::Refused(CallRefusal::Busy)), Some((FsError::Overloaded, false)));
        assert_eq!(meaning(CallFault::Refused(CallRefusal::TooLong)), Some((FsError::TooBig, false)));
        assert_eq!(meaning(CallFault::TooLong(9)), Some((FsError::TooBig, false)));
    }

    #[tokio::test]
    async fn old_addresses_do_not_pile_up_and_commands_open_nothing() {
        let (callers, networking) = (Callers::default(), Networking::default());
        let session = Envelope { session: SessionId(1), ..Envelope::default() };
        for n in 0..=POOL_MAX {
            assert!(callers.to(&format!("moved-{n}.invalid:1"), &session, &networking).is_none());
        }
        assert_eq!(callers.0.read().len(), 1);
        assert!(callers.to("command:1", &Envelope::default(), &networking).is_none());
        assert_eq!(callers.0.read().len(), 1);
    }
}
