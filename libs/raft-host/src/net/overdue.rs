//! Appends that outlive openraft's call.
//!
//! openraft abandons an append after one heartbeat interval and asks for the same entries again. On a link that needs
//! longer for them, every retry would queue behind the previous one and time out too. So the first append stays in
//! flight, and the retry gets its reply. To raft that is a delayed reply to an equal request.

use super::group_links::Rpc;
use crate::raft::{AppendReply, AppendRequest, LogId, Vote};
use futures::future::BoxFuture;
use tokio::{runtime::Handle, task::JoinHandle};

/// Which entries an append carries.
#[derive(Clone, Copy)]
pub(super) struct AppendSpan {
    vote: Vote,
    prev: Option<LogId>,
    last: LogId,
}

impl AppendSpan {
    /// None: it has no entries.
    pub(super) fn of(append: &AppendRequest) -> Option<AppendSpan> {
        Some(AppendSpan { vote: append.vote, prev: append.prev_log_id, last: append.entries.last()?.log_id })
    }
}

/// The abandoned append of one group to one follower, if there is one. Dropping it ends the append.
#[derive(Default)]
pub(super) struct Overdue(Option<(AppendSpan, JoinHandle<Rpc<AppendReply>>)>);

impl Overdue {
    /// Waits for an append. If the caller gives up, the append continues in a task.
    pub(super) async fn watch(
        &mut self,
        span: AppendSpan,
        append: BoxFuture<'static, Rpc<AppendReply>>,
    ) -> Rpc<AppendReply> {
        let mut watched = Watched { overdue: self, span, append: None };
        let reply = watched.append.insert(append).await;
        watched.append = None;
        reply
    }

    /// The reply to a retry. None: no abandoned append begins at the same entry, or it has failed.
    pub(super) async fn reply(&mut self, retry: AppendSpan) -> Option<AppendReply> {
        let reply = match &mut self.0 {
            Some((span, task)) if (span.vote, span.prev) == (retry.vote, retry.prev) => Some((span.last, task.await)),
            _ => None,
        };
        self.abort();
        let (last, Ok(Ok(reply))) = reply? else { return None };
        // With the same vote the leader's log has only grown, so one of the two appends is a prefix of the other.
        Some(match reply {
            AppendReply::Success if last < retry.last => AppendReply::PartialSuccess(Some(last)),
            AppendReply::PartialSuccess(stored) if stored >= Some(retry.last) => AppendReply::Success,
            other => other,
        })
    }

    fn abort(&mut self) {
        if let Some((_, task)) = self.0.take() {
            task.abort();
        }
    }
}

impl Drop for Overdue {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Moves an append without a reply into a task when it is dropped. Most appends get theirs in time, and need no task.
struct Watched<'a> {
    overdue: &'a mut Overdue,
    span: AppendSpan,
    append: Option<BoxFuture<'static, Rpc<AppendReply>>>,
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        if let (Some(append), Ok(runtime)) = (self.append.take(), Handle::try_current()) {
            self.overdue.0 = Some((self.span, runtime.spawn(append)));
        }
    }
}
