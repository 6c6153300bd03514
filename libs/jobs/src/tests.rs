//! The runner on paused time.

use crate::*;
use fusefs_types::{Clock, Failure, StoreFault, StoreId, problems::Problems};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until, timeout};

struct Paused(Instant);

impl Clock for Paused {
    fn wall_ns(&self) -> u64 {
        self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }
}

/// What the job does for each item; the item "" is the step itself.
type Script = Vec<(&'static str, &'static str)>;

#[derive(Default)]
struct Stage {
    term: Option<u64>,
    script: Script,
    tried: Vec<&'static str>,
    made: usize,
}

struct Scripted<'a>(&'a Mutex<Stage>);

#[async_trait::async_trait]
impl BackgroundJob for Scripted<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let script = self.0.lock().script.clone();
        for (item, action) in script {
            let work = async {
                self.0.lock().tried.push(item);
                match action {
                    "works" => Ok(()),
                    "waits" => Err(FsError::NotLeader.into()),
                    "hangs" => std::future::pending().await,
                    "panics" => panic!("a bug"),
                    why => match item.strip_prefix("store s") {
                        Some(id) => {
                            Err(Failure::of_store(StoreId(id.parse().unwrap()), StoreFault::Denied, why.into()).into())
                        }
                        None => Err(why.into()),
                    },
                }
            };
            if item.is_empty() { work.await? } else { attempts.tend(item.into(), work).await }
        }
        Ok(())
    }
}

struct Played {
    tried: Vec<&'static str>,
    made: usize,
    faults: Vec<String>,
    metrics: String,
}

/// Plays each script for so many seconds in its term, with ten rounds a second.
async fn play<const N: usize>(acts: [(Option<u64>, Script, u64); N]) -> [Played; N] {
    let clock = Arc::new(Paused(Instant::now()));
    let (problems, stage) = (Problems::new(clock.clone()), Mutex::new(Stage::default()));
    let board = JobBoard::new(clock, problems.clone());
    let runner = JobRunner::new(&board, "").with(JobKind::new("test"), || {
        stage.lock().made += 1;
        Scripted(&stage)
    });
    let mut running = runner.run(|| (stage.lock().term, sleep_until(Instant::now() + Duration::from_millis(100))));
    let mut played = Vec::new();
    for (term, script, seconds) in acts {
        *stage.lock() = Stage { term, script, ..Stage::default() };
        timeout(Duration::from_secs(seconds), &mut running).await.unwrap_err();
        let (Stage { tried, made, .. }, mut metrics) = (std::mem::take(&mut *stage.lock()), String::new());
        board.write_metrics(&mut metrics);
        let faults = problems.list().iter().map(|fault| format!("{}: {}", fault.subject, fault.text)).collect();
        played.push(Played { tried, made, faults, metrics });
    }
    played.try_into().ok().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_failing_job_backs_off_and_is_reported_until_it_succeeds() {
    let act = |action, seconds| (Some(1), vec![("", action)], seconds);
    let [brief, lasting, rest, waiting, mended] =
        play([act("denied", 4), act("denied", 4), act("denied", 52), act("waits", 20), act("works", 1)]).await;
    assert!(brief.faults.is_empty() && mended.faults.is_empty());
    assert_eq!(lasting.faults, ["job test fails: denied"]);
    assert_eq!([brief.tried.len(), lasting.tried.len(), rest.tried.len(), rest.made], [3, 1, 5, 0]);
    assert!(waiting.faults == lasting.faults && waiting.tried.len() > 100);
    assert!(waiting.metrics.contains("fusefs_job_failures_total{name=\"test\"} 9\n"));
    assert!(waiting.metrics.contains("timestamp_seconds{name=\"test\"} 0\n"));
    assert!(mended.metrics.contains("timestamp_seconds{name=\"test\"} 81\n"), "{}", mended.metrics);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_panics_restarts_with_new_state() {
    let [played] = play([(Some(1), vec![("", "panics")], 60)]).await;
    assert_eq!((played.tried.len(), played.made), (9, 9));
    assert_eq!(played.faults, ["job test fails: panic: a bug"]);
    assert!(played.metrics.contains("fusefs_job_panics_total{name=\"test\"} 9\n"));
}

#[tokio::test(start_paused = true)]
async fn failing_items_delay_no_other_and_are_forgotten_when_they_are_gone() {
    let all = [("a", "denied"), ("b", "panics"), ("c", "works")];
    let [three, two, one] = play([0, 1, 2].map(|gone| (Some(1), all[gone..].to_vec(), 60))).await;
    assert_eq!(["a", "b", "c"].map(|item| three.tried.iter().filter(|one| **one == item).count()), [9, 9, 601]);
    assert_eq!(three.faults, ["job test fails: a: denied", "job test fails (second cause): b: panic: a bug"]);
    assert_eq!(two.faults, ["job test fails: b: panic: a bug"]);
    assert!(one.faults.is_empty());
}

#[tokio::test(start_paused = true)]
async fn items_that_fail_for_one_cause_share_a_fault() {
    let [played] = play([(Some(1), vec![("a", "denied"), ("b", "panics"), ("c", "denied")], 60)]).await;
    assert_eq!(
        played.faults,
        ["job test fails: a and 1 more: denied", "job test fails (second cause): b: panic: a bug"]
    );
}

#[tokio::test(start_paused = true)]
async fn two_stores_that_fail_alike_are_both_named() {
    let [played] = play([(Some(1), vec![("store s1", "denied"), ("store s2", "denied")], 60)]).await;
    assert_eq!(played.faults, ["job test fails: store s1: denied", "job test fails (second cause): store s2: denied"]);
}

#[tokio::test(start_paused = true)]
async fn steps_state_and_faults_end_with_their_term() {
    let act = |term, action| (term, vec![("", action)], 10);
    let [hung, next, follower] = play([act(Some(1), "hangs"), act(Some(2), "denied"), act(None, "denied")]).await;
    assert_eq!((hung.tried.len(), next.made, next.faults.len()), (1, 1, 1));
    assert!(follower.tried.is_empty() && follower.faults.is_empty());
}
