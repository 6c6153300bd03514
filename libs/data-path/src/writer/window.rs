//! How many large objects are uploaded side by side: twice as many as the way to the store holds, by its bandwidth and
//! its delay. More would only wait for each other, and hold up the small objects for which an fsync waits.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// Large uploads that may be on their way, unless the link is narrow.
const LEAST: usize = 4;
/// It is if it holds up an upload for so long.
const NARROW: Duration = Duration::from_secs(10);
/// Weight of what was known of the delay before, against one new upload.
const OLD: u32 = 7;

/// What an upload says about the number of uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WindowVerdict {
    Keep,
    More,
    Fewer,
}

/// What is known of the way to the store. Pure: the caller gives the time.
struct Flow {
    allowed: usize,
    most: usize,
    on_way: usize,
    /// How long an upload takes with few others beside it. More of them may wait for each other.
    delay: Option<Duration>,
}

/// An upload when it began.
#[derive(Clone, Copy)]
struct Begun {
    at: Instant,
    /// Uploads on their way, this one included.
    beside: usize,
    /// No further one was allowed.
    full: bool,
}

impl Flow {
    /// Begins with `most`: there are fewer when it has shown that these are enough.
    fn new(most: usize) -> Flow {
        Flow { allowed: most, most, on_way: 0, delay: None }
    }

    fn begin(&mut self, at: Instant) -> Begun {
        self.on_way += 1;
        Begun { at, beside: self.on_way, full: self.on_way >= self.allowed }
    }

    /// An upload was stored. While none has to wait for its turn, its time says nothing about their number.
    fn stored(&mut self, begun: &Begun, now: Instant) -> WindowVerdict {
        let took = now.saturating_duration_since(begun.at).max(Duration::from_micros(1));
        if begun.beside <= LEAST {
            self.delay = Some(self.delay.map_or(took, |delay| (delay * OLD + took) / (OLD + 1)));
        }
        // By Little's law so many were really moving, and the others waited.
        let moving = |delay: Duration| begun.beside as f64 * delay.as_secs_f64() / took.as_secs_f64();
        let wanted = self.delay.map_or(self.most, |delay| (2.0 * moving(delay)).ceil() as usize);
        let wanted = wanted.clamp(LEAST.min(self.most), self.most);
        if !begun.full || wanted == self.allowed {
            WindowVerdict::Keep
        } else if wanted > self.allowed {
            self.allowed += 1;
            WindowVerdict::More
        } else {
            self.allowed -= 1;
            WindowVerdict::Fewer
        }
    }
}

/// Turns of large uploads.
pub(super) struct UploadWindow {
    turns: Semaphore,
    flow: Mutex<Flow>,
}

impl UploadWindow {
    /// Never more than `most`.
    pub fn new(most: usize) -> UploadWindow {
        let flow = Flow::new(most.max(1));
        UploadWindow { turns: Semaphore::new(flow.allowed), flow: Mutex::new(flow) }
    }

    /// Waits for a turn, in order. The semaphore is never closed; should it be, uploads go on unbounded.
    pub async fn begin(&self) -> LargeUpload<'_> {
        let permit = self.turns.acquire().await.ok();
        let begun = self.flow.lock().begin(Instant::now());
        LargeUpload { window: self, permit, begun }
    }
}

/// An upload that has its turn, until it is dropped.
pub(super) struct LargeUpload<'a> {
    window: &'a UploadWindow,
    permit: Option<SemaphorePermit<'a>>,
    begun: Begun,
}

impl LargeUpload<'_> {
    /// The object is in the store. `crawled`: its bytes have waited for the link.
    pub fn stored(&mut self, crawled: bool) {
        if crawled && self.begun.at.elapsed() >= NARROW {
            return self.overloads();
        }
        let verdict = self.window.flow.lock().stored(&self.begun, Instant::now());
        self.follow(verdict);
    }

    /// The upload has timed out, or nearly so. Each such one takes a turn away, down to the last.
    pub fn overloads(&mut self) {
        let mut flow = self.window.flow.lock();
        if flow.allowed > 1 {
            flow.allowed -= 1;
            self.follow(WindowVerdict::Fewer);
        }
    }

    fn follow(&mut self, verdict: WindowVerdict) {
        match verdict {
            WindowVerdict::Keep => {}
            WindowVerdict::More => self.window.turns.add_permits(1),
            WindowVerdict::Fewer => {
                if let Some(permit) = self.permit.take() {
                    permit.forget();
                }
            }
        }
    }
}

impl Drop for LargeUpload<'_> {
    fn drop(&mut self) {
        self.window.flow.lock().on_way -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// A stream of uploads, as many at a time as are allowed. The link takes `each` ms per object, one after the other,
    /// and the response comes `delay` ms later. Returns how many are allowed in the end.
    fn stream(flow: &mut Flow, now: &mut Instant, delay: u64, each: u64) -> usize {
        let (mut wire, mut under_way) = (*now, VecDeque::new());
        for _ in 0..5000 {
            while flow.on_way < flow.allowed {
                wire = wire.max(*now) + Duration::from_millis(each);
                under_way.push_back((wire + Duration::from_millis(delay), flow.begin(*now)));
            }
            let (end, begun) = under_way.pop_front().expect("one is on its way");
            *now = end;
            flow.stored(&begun, end);
            flow.on_way -= 1;
        }
        flow.on_way = 0;
        flow.allowed
    }

    #[test]
    fn far_stores_get_many_uploads_at_a_time_and_near_ones_few() {
        let mut now = Instant::now();
        let mut flow = Flow::new(16);
        assert!(stream(&mut flow, &mut now, 1, 10) <= 9, "the wire is full with one");
        assert_eq!(stream(&mut flow, &mut now, 200, 1), 16, "what was near is far away now");
        assert_eq!(stream(&mut Flow::new(2), &mut now, 200, 1), 2);
    }

    #[test]
    fn single_uploads_change_nothing() {
        let now = Instant::now();
        let mut flow = Flow::new(16);
        for i in 1..100 {
            let begun = flow.begin(now);
            assert_eq!(flow.stored(&begun, now + Duration::from_millis(i)), WindowVerdict::Keep);
            flow.on_way -= 1;
        }
    }

    /// Takes all turns, and stores what has them after so many ms.
    async fn burst(window: &UploadWindow, ms: u64) -> usize {
        let mut all = Vec::new();
        while let Ok(turn) = tokio::time::timeout(Duration::from_millis(1), window.begin()).await {
            all.push(turn);
        }
        tokio::time::advance(Duration::from_millis(ms)).await;
        all.iter_mut().for_each(|turn| turn.stored(false));
        all.len()
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_leave_one_turn_and_quick_uploads_bring_the_others_back() {
        let window = UploadWindow::new(16);
        for _ in 0..20 {
            window.begin().await.overloads();
        }
        assert_eq!(burst(&window, 10).await, 1);
        for _ in 0..LEAST {
            burst(&window, 10).await;
        }
        assert!(burst(&window, 10).await >= LEAST);
    }

    #[tokio::test(start_paused = true)]
    async fn turns_follow_the_window() {
        let window = UploadWindow::new(16);
        assert_eq!(burst(&window, 100).await, 16);
        assert_eq!(burst(&window, 10_000).await, 16, "all were moving");
        assert_eq!(burst(&window, 10_000).await, 15, "some have waited");
        drop(window.begin().await);
        assert_eq!(window.flow.lock().on_way, 0);
    }
}
