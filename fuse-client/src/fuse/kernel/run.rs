//! From a decoded request to its reply. A request is polled once on the thread that read it, else moved to the runtime,
//! where an interrupt, a poisoned mount or the time limit may end the wait.

use super::reply::KernelReply;
use super::server::KernelServer;
use crate::vfs::Request;
use fusefs_data_path::Deadline;
use fusefs_types::FsResult;
use fusefs_types::panics::Contained;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How often an interrupted wait looks whether its application is being killed.
const KILL_LOOK: Duration = Duration::from_millis(200);
/// How often a query looks for that without an interrupt.
const UNANNOUNCED_KILL_LOOK: Duration = Duration::from_secs(1);

/// What an interrupt may do to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Asks, or writes what may be written again: ends with EINTR after a short patience, at once when the application
    /// is being killed. (Not at once for every signal: the kernel does not restart these calls, and few programs expect
    /// EINTR from stat or from reading a file.)
    Query,
    /// Changes something: its outcome must not be called "interrupted" while it may have happened. Only an application
    /// that is being killed stops waiting; the operation itself goes on.
    Definite,
    /// Waits for a lock: watches the token itself, because a lock that is granted after the application has stopped
    /// waiting would stay for ever.
    Lock,
}

/// A request and the duty to reply to it.
pub(super) struct Job {
    pub rq: Arc<Request>,
    pub reply: KernelReply,
}

enum Waited<T> {
    Done(FsResult<T>),
    /// The application gets this errno and nothing more.
    Gone(i32),
}

impl KernelServer {
    /// Replies from memory on this thread, else in the runtime. `respond` sends and returns whether the kernel has it.
    /// The calling thread is inside the runtime's context.
    pub(crate) fn run<T, F>(
        self: &Arc<Self>,
        job: Job,
        class: Class,
        work: F,
        respond: impl FnOnce(KernelReply, FsResult<T>) -> bool + Send + 'static,
    ) where
        T: Send + 'static,
        F: Future<Output = FsResult<T>> + Send + 'static,
    {
        let Job { rq, reply } = job;
        let mut work = Box::pin(work);
        // The waker does nothing: after the move the runtime polls again, with a waker of its own.
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => {
                self.link.stats.add(&self.link.stats.inline_replies);
                self.replied(&rq, respond(reply, result));
            }
            Poll::Pending => self.wait_for(Job { rq, reply }, class, work, respond),
        }
    }

    fn wait_for<T, F>(
        self: &Arc<Self>,
        job: Job,
        class: Class,
        mut work: Pin<Box<F>>,
        respond: impl FnOnce(KernelReply, FsResult<T>) -> bool + Send + 'static,
    ) where
        T: Send + 'static,
        F: Future<Output = FsResult<T>> + Send + 'static,
    {
        let (server, Job { rq, mut reply }) = (self.clone(), job);
        reply.waits();
        let entered = self.in_flight.enter(&rq);
        let replying = async move {
            match server.wait(&rq, class, &mut work).await {
                Waited::Done(result) => {
                    drop(entered);
                    server.replied(&rq, respond(reply, result));
                }
                Waited::Gone(errno) => {
                    drop(entered);
                    if errno == libc::EINTR {
                        server.link.stats.add(&server.link.stats.interrupted);
                    }
                    let delivered = reply.error(errno);
                    if errno == libc::EINTR && class != Class::Query {
                        let _ = work.await; // its result is not sent, but the operation must be finished
                        server.vfs.unheard(&rq);
                    }
                    if delivered {
                        server.vfs.replied(&rq);
                    }
                }
            }
        };
        // After a panic the dropped reply sends EIO. A new client would get the same request again.
        drop(self.runtime.spawn(Contained(Box::pin(replying))));
    }

    fn replied(&self, rq: &Request, delivered: bool) {
        if delivered {
            self.vfs.replied(rq);
        } else {
            self.vfs.unheard(rq);
        }
    }

    async fn wait<T, F>(&self, rq: &Request, class: Class, work: &mut Pin<Box<F>>) -> Waited<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        // A lock may be held as long as its owner likes.
        let limit = Deadline::after(self.io_timeout.filter(|_| class != Class::Lock));
        tokio::select! {
            biased;
            result = work.as_mut() => Waited::Done(result),
            () = self.poisoned.cancelled() => Waited::Gone(libc::ESTALE),
            () = self.given_up(rq, class) => Waited::Gone(libc::EINTR),
            _ = limit.wait(std::future::pending::<()>()) => Waited::Gone(libc::EIO),
        }
    }

    /// Returns when the application should not wait any longer.
    async fn given_up(&self, rq: &Request, class: Class) {
        let pid = if self.foreign_pids { 0 } else { rq.pid };
        tokio::select! {
            biased;
            () = rq.interrupt.wait() => {}
            () = killed(pid), if pid != 0 && class == Class::Query => return,
        }
        let since = Instant::now();
        let patience = match class {
            Class::Lock => return std::future::pending().await,
            Class::Query => Some(self.interrupt_patience),
            // For a process of another pid namespace nothing here shows whether it is being killed: then only time
            // decides.
            Class::Definite => (pid == 0).then_some(self.close_timeout),
        };
        loop {
            if pid != 0 && being_killed(pid) {
                return;
            }
            let waited = since.elapsed();
            match patience {
                Some(p) if waited >= p => return,
                Some(p) => sleep_until(Instant::now() + KILL_LOOK.min(p - waited)).await,
                None => sleep_until(Instant::now() + KILL_LOOK).await,
            }
        }
    }

    /// Every request from now on, and every one that waits, gets ESTALE.
    pub(crate) fn poison(&self) {
        self.is_poisoned.store(true, Ordering::Release);
        self.poisoned.cancel();
    }
}

/// Returns when SIGKILL is pending for a thread. Linux sends no interrupt for direct I/O, and the thread cannot end
/// before the reply. A thread that is gone does not count: others may wait for the asynchronous I/O that it began.
async fn killed(tid: u32) {
    loop {
        sleep_until(Instant::now() + UNANNOUNCED_KILL_LOOK).await;
        if std::fs::read_to_string(format!("/proc/{tid}/status")).is_ok_and(|status| pending_kill(&status)) {
            return;
        }
    }
}

/// Whether SIGKILL is pending for a thread, or the thread is gone. Signals that end a process become SIGKILL for all of
/// its threads. A hint only: the number may name another process in our pid namespace.
fn being_killed(tid: u32) -> bool {
    match std::fs::read_to_string(format!("/proc/{tid}/status")) {
        Ok(status) => pending_kill(&status),
        Err(e) => e.kind() == std::io::ErrorKind::NotFound,
    }
}

fn pending_kill(status: &str) -> bool {
    const KILL: u64 = 1 << (libc::SIGKILL - 1);
    status
        .lines()
        .filter_map(|l| l.strip_prefix("SigPnd:").or_else(|| l.strip_prefix("ShdPnd:")))
        .any(|mask| u64::from_str_radix(mask.trim(), 16).is_ok_and(|m| m & KILL != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_kill_is_seen() {
        assert!(pending_kill("Name:\tx\nSigPnd:\t0000000000000100\nShdPnd:\t0000000000000000\n"));
        assert!(pending_kill("SigPnd:\t0000000000000000\nShdPnd:\t0000000000000100\n"));
        assert!(!pending_kill("SigPnd:\t0000000000000002\nShdPnd:\t0000000000004000\nSigBlk:\t0000000000000100\n"));
        assert!(!being_killed(std::process::id()));
        assert!(being_killed(u32::MAX));
    }
}
