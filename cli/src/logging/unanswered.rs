//! openraft calls it an error when a server does not respond: hundreds of lines while servers are restarted one by one.
//! With `openraft=error`, as in the default filter, these are left out. `fusefs status` names servers that are away.

use super::message;
use tracing::{Event, Subscriber};
use tracing_subscriber::{Layer, layer::Context};

/// The filter that asks for raft's own errors only.
const OWN_ERRORS: &str = "openraft=error";
/// Module and text of errors that only say that another server did not respond (openraft 0.9.26).
const UNANSWERED: &[(&str, &str)] = &[
    ("openraft::replication", "RPCError"),
    ("openraft::core::raft_core", "timeout"),
    ("openraft::core::raft_core", "while requesting vote"),
    ("openraft::core::raft_core", "timeout while confirming leadership for read request"),
];

/// Leaves these errors out.
pub struct Unanswered {
    hidden: bool,
}

impl Unanswered {
    /// For a process that logs what passes `filter`.
    pub fn new(filter: &str) -> Unanswered {
        Unanswered { hidden: filter.split(',').any(|part| part.trim() == OWN_ERRORS) }
    }
}

impl<S: Subscriber> Layer<S> for Unanswered {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let module = event.metadata().target();
        let candidate = self.hidden && UNANSWERED.iter().any(|(known, _)| *known == module);
        !candidate || !UNANSWERED.contains(&(module, message(event).as_str()))
    }
}
