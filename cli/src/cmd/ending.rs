//! How a server ends: gracefully, and soon after the request to end, whatever hangs.
//!
//! A thread of its own waits for the signals. They are blocked before the process has a second thread, and so they wait
//! for this one: a signal that comes while the server starts is not lost, and does not kill it. The thread also goes on
//! when a disk that does not respond has stopped all others.

use crate::process::{THREADS_MAX, runtime};
use anyhow::Result;
use nix::{
    sys::signal::{SigSet, Signal, kill},
    unistd::Pid,
};
use std::{
    future::pending,
    io::Read,
    sync::mpsc::{self, RecvTimeoutError},
    thread::Builder,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// Time from the request to the end. Whatever a server waits for meanwhile has a limit of its own, and the log says
/// what was not done by then; together these limits are shorter. Kubernetes kills after 30 s.
const END_MAX: Duration = Duration::from_secs(28);
/// How long standard error may take for the last words.
const WORDS_MAX: Duration = Duration::from_secs(1);

/// The request to end: SIGTERM, SIGINT or, if enabled, the end of standard input.
pub struct EndSignal(watch::Receiver<bool>);

impl EndSignal {
    /// Waits until it is given.
    pub async fn given(&mut self) {
        if self.0.wait_for(|given| *given).await.is_err() {
            pending::<()>().await; // nothing can give it any more
        }
    }
}

/// Runs a server. The process must have no other thread yet.
pub fn run<F: Future<Output = Result<()>>>(with_parent: bool, server: impl FnOnce(EndSignal) -> F) -> Result<()> {
    let mut signals = SigSet::empty();
    [Signal::SIGTERM, Signal::SIGINT].into_iter().for_each(|s| signals.add(s));
    signals.thread_block()?;
    let (order, given) = watch::channel(false);
    let (_running, ended) = mpsc::channel();
    Builder::new().name("end".into()).spawn(move || match signals.wait() {
        Ok(_) => see_to_the_end(&order, &ended, END_MAX, give_up),
        Err(error) => tracing::error!(%error, "signals cannot be handled; end this process with SIGKILL"),
    })?;
    if with_parent {
        Builder::new().name("parent".into()).spawn(|| {
            outlive_parent();
            let _ = kill(Pid::this(), Signal::SIGTERM); // for the thread above
        })?;
    }
    let runtime = runtime()?;
    let result = runtime.block_on(server(EndSignal(given)));
    let begun = Instant::now();
    runtime.shutdown_timeout(THREADS_MAX);
    if begun.elapsed() >= THREADS_MAX {
        tracing::warn!(
            "some threads still wait, perhaps for a disk that does not answer; the server ends without them"
        );
    }
    result
}

/// Returns when the parent process has closed the standard input, or is gone.
pub fn outlive_parent() {
    let mut byte = [0; 64];
    while matches!(std::io::stdin().read(&mut byte), Ok(n) if n > 0) {}
}

/// Sends the request to end. Calls `give_up` when the server, which holds the other end of `ended`, still runs after
/// `limit`.
fn see_to_the_end(order: &watch::Sender<bool>, ended: &mpsc::Receiver<()>, limit: Duration, give_up: impl FnOnce()) {
    order.send_replace(true);
    if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
        give_up();
    }
}

/// Ends the process at once. What it has acknowledged is on disks, as with a kill.
fn give_up() {
    let (tell, said) = mpsc::channel::<()>();
    // On a thread of its own: standard error may hang, too.
    let words = Builder::new().spawn(move || {
        tracing::error!(
            "the server has not ended {END_MAX:?} after it was told to, perhaps because a disk does not answer; it \
             waits for nothing more"
        );
        drop(tell);
    });
    if words.is_ok() {
        let _ = said.recv_timeout(WORDS_MAX);
    }
    std::process::exit(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_hangs_is_given_up() {
        for hangs in [false, true] {
            let (order, given) = watch::channel(false);
            let (running, ended) = mpsc::channel();
            let running = hangs.then_some(running);
            let mut given_up = false;
            see_to_the_end(&order, &ended, Duration::from_millis(50), || given_up = true);
            assert_eq!((*given.borrow(), given_up), (true, hangs));
            drop(running);
        }
    }
}
