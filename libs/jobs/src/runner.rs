//! Runs the jobs of one leader concurrently. They share a task and a timer, since a metanode has thousands of runners.

use crate::{JobKind, JobResult, attempts::Attempts, board::JobBoard};
use async_trait::async_trait;
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::{pin::pin, sync::Arc};

/// Background work of a leader. The value is its state for one term, and is replaced if a step panics.
#[async_trait]
pub trait BackgroundJob: Send {
    /// Does what is due. It may be cancelled at any `await`, as by a crash. After a failure, the next step must really
    /// try again: `Ok` clears the error. Independent items go through `attempts`.
    async fn step(&mut self, attempts: &Attempts) -> JobResult;
}

type NewJob<'a> = Box<dyn Fn() -> Box<dyn BackgroundJob + 'a> + Send + Sync + 'a>;

/// One job in one term.
struct JobInstance<'a> {
    index: usize,
    job: Option<Box<dyn BackgroundJob + 'a>>,
    attempts: Attempts,
}

/// See the module.
pub struct JobRunner<'a> {
    board: &'a JobBoard,
    place: Arc<str>,
    jobs: Vec<(JobKind, NewJob<'a>)>,
}

impl<'a> JobRunner<'a> {
    /// A runner without jobs. See [`Attempts::new`] for `place`.
    pub fn new(board: &'a JobBoard, place: &str) -> JobRunner<'a> {
        JobRunner { board, place: place.into(), jobs: Vec::new() }
    }

    /// Adds a job.
    pub fn with<J: BackgroundJob + 'a>(
        mut self,
        kind: JobKind,
        new: impl Fn() -> J + Send + Sync + 'a,
    ) -> JobRunner<'a> {
        self.board.record(kind); // its counters start at 0 on followers too
        self.jobs.push((kind, Box::new(move || Box::new(new()))));
        self
    }

    fn instances(&self) -> Vec<JobInstance<'a>> {
        let attempts = self.jobs.iter().map(|(kind, _)| Attempts::new(self.board, *kind, self.place.clone()));
        attempts.enumerate().map(|(index, attempts)| JobInstance { index, job: None, attempts }).collect()
    }

    async fn step(&self, mut instance: JobInstance<'a>) -> JobInstance<'a> {
        let JobInstance { index, job: kept, attempts } = &mut instance;
        let work = async {
            let mut job = kept.take().unwrap_or_else(&self.jobs[*index].1);
            let result = job.step(attempts).await;
            *kept = Some(job);
            result
        };
        attempts.step(work).await;
        instance
    }

    /// Has each job take its first step, one after the other. For benchmarks.
    pub async fn run_once(&self, mut after_each: impl FnMut()) {
        for instance in self.instances() {
            self.step(instance).await;
            after_each();
        }
    }

    /// Runs until it is dropped. `round` is called at the start of each round. It returns the term in which this
    /// server leads, if it does, and the wait for the next round. A job that is busy then steps again when it is done.
    pub fn run<F>(self, mut round: impl FnMut() -> (Option<u64>, F) + Send + 'a) -> BoxFuture<'a, ()>
    where
        F: Future<Output = ()> + Send + 'a,
    {
        Box::pin(async move {
            let (mut led, mut idle, mut busy) = (None, Vec::new(), FuturesUnordered::new());
            let mut has_missed = vec![false; self.jobs.len()];
            loop {
                let (term, next) = round();
                if std::mem::replace(&mut led, term) != term {
                    busy.clear();
                    idle = if term.is_some() { self.instances() } else { Vec::new() };
                }
                has_missed.fill(true);
                for instance in idle.drain(..) {
                    has_missed[instance.index] = false;
                    busy.push(self.step(instance));
                }
                let mut next = pin!(next);
                loop {
                    tokio::select! {
                        biased;
                        Some(instance) = busy.next() => if std::mem::take(&mut has_missed[instance.index]) {
                            busy.push(self.step(instance));
                        } else {
                            idle.push(instance);
                        },
                        () = &mut next => break,
                    }
                }
                // Jobs may ask for round after round without ever waiting.
                tokio::task::consume_budget().await;
            }
        })
    }
}
