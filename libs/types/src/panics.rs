//! The panic policy: a panic ends the process, unless it occurs within [`contain`]. The `fusefs` binary installs the
//! hook that enforces this.

use std::{
    cell::Cell,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll},
};

thread_local! {
    static CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The message of a contained panic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panicked(String);

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "panic: {}", self.0)
    }
}

/// Whether a panic of this thread would be contained now.
pub fn is_contained() -> bool {
    CONTAINED.get()
}

/// Runs work whose panic must not end the process. The caller fails or restarts what the work was for.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let outer = CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CONTAINED.set(outer);
    result.map_err(|payload| {
        let text = payload.downcast_ref::<&str>().copied().or_else(|| Some(payload.downcast_ref::<String>()?));
        Panicked(text.unwrap_or("no message").to_owned())
    })
}

/// [`contain`] for a future. Tasks that it spawns are not covered.
pub struct Contained<F>(pub F);

impl<F: Future + Unpin> Future for Contained<F> {
    type Output = Result<F::Output, Panicked>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match contain(|| Pin::new(&mut self.0).poll(cx)) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        }
    }
}

/// Panics if a test has injected this bug.
#[inline(always)] // so that a release does not have the bug's name
pub fn if_injected(bug: &str) {
    assert!(!crate::hooks::injected(bug), "injected by a test");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containment_ends_with_the_outermost_call() {
        let inside = contain(|| {
            let inner: Result<(), _> = contain(|| panic!("bug {}", is_contained()));
            (inner.unwrap_err().to_string(), is_contained())
        });
        assert_eq!(inside, Ok(("panic: bug true".to_owned(), true)));
        assert!(!is_contained());
    }
}
