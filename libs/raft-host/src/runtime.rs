//! openraft's runtime: tokio, with a timer that pauses while its group hibernates (`docs/design/replication.md`).
//!
//! openraft has a task for each replica that ticks for ever, also when ticks are switched off. That task is the only
//! caller of `sleep_until` in openraft 0.9, so this is where it can be held.

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use std::{future::Future, pin::Pin, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

tokio::task_local! {
    /// Whether the group of this task hibernates.
    static HIBERNATING: Option<watch::Receiver<bool>>;
}

/// Does `work`. Timers of the tasks that openraft starts in it rest while `hibernating` says so.
pub(crate) fn resting<T>(hibernating: watch::Receiver<bool>, work: impl Future<Output = T>) -> impl Future<Output = T> {
    HIBERNATING.scope(Some(hibernating), work)
}

fn hibernating() -> Option<watch::Receiver<bool>> {
    HIBERNATING.try_with(Clone::clone).ok().flatten()
}

/// Waits for the first tick at which the group is awake. Ticks keep their pace: one at the very moment of waking would
/// send a heartbeat ahead of the command that has woken the group.
async fn tick(first: Instant, hibernating: Option<watch::Receiver<bool>>) {
    let every = first.saturating_duration_since(Instant::now());
    sleep_until(first).await;
    let Some(mut hibernating) = hibernating.filter(|hibernating| *hibernating.borrow()) else { return };
    let _ = hibernating.wait_for(|hibernating| !*hibernating).await; // without a sender the replica is gone
    let passed = first.elapsed().as_nanos().checked_rem(every.as_nanos()).unwrap_or(0);
    sleep_until(Instant::now() + every.saturating_sub(Duration::from_nanos(passed as u64))).await;
}

/// The tokio runtime for openraft, with a timer that pauses while its group hibernates.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RestingRuntime;

impl AsyncRuntime for RestingRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tokio::spawn(HIBERNATING.scope(hibernating(), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(TokioRuntime::sleep(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Box::pin(tick(deadline, hibernating()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_rest_while_the_group_sleeps_and_go_on_at_their_pace() {
        const EVERY: Duration = Duration::from_millis(100);
        let (hibernating, begun) = (watch::Sender::new(false), Instant::now());
        let ticks = async move {
            let mut at = Vec::new();
            for _ in 0..4 {
                RestingRuntime::sleep_until(Instant::now() + EVERY).await;
                at.push(begun.elapsed().as_millis());
            }
            at
        };
        let mut task = None;
        resting(hibernating.subscribe(), async { task = Some(RestingRuntime::spawn(ticks)) }).await;
        for (ms, sleeps) in [(150, true), (1_030, false)] {
            sleep_until(begun + Duration::from_millis(ms)).await;
            hibernating.send_replace(sleeps);
        }
        assert_eq!(task.unwrap().await.unwrap(), [100, 1_100, 1_200, 1_300]);
    }
}
