//! The calls that a connection's task drives.

use futures::{
    StreamExt,
    future::{Either, Pending, pending},
    stream::FuturesUnordered,
};

/// A set of futures that does not wake its task while all of them wait.
///
/// `FuturesUnordered` yields whenever it has polled all its members, which with a single call is every time, and tokio
/// wakes another worker thread for each yield. An additional member that is never woken prevents that.
pub(super) struct RunningCalls<F: Future>(FuturesUnordered<Either<F, Pending<F::Output>>>);

impl<F: Future> RunningCalls<F> {
    pub(super) fn new() -> RunningCalls<F> {
        RunningCalls([Either::Right(pending())].into_iter().collect())
    }

    pub(super) fn push(&mut self, call: F) {
        self.0.push(Either::Left(call));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The result of the next call that ends. Nothing is lost when the future is dropped.
    pub(super) async fn next(&mut self) -> Option<F::Output> {
        self.0.next().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        pin::pin,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::SeqCst},
        },
        task::{Context, Poll, Wake, Waker},
    };
    use tokio::sync::oneshot;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[test]
    fn a_single_call_wakes_its_task_only_when_it_ends() {
        let (wakes, mut calls) = (Arc::new(WakeCount::default()), RunningCalls::new());
        let waker = Waker::from(wakes.clone());
        let mut cx = Context::from_waker(&waker);
        for n in 0..100 {
            let (reply, call) = oneshot::channel();
            calls.push(call);
            assert!(pin!(calls.next()).poll(&mut cx).is_pending());
            reply.send(n).unwrap();
            assert_eq!(pin!(calls.next()).poll(&mut cx), Poll::Ready(Some(Ok(n))));
            assert!(calls.is_empty());
        }
        assert_eq!(wakes.0.load(SeqCst), 101, "one more for the first poll of the idle member");
    }
}
