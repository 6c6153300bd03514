//! Detects an S3 server that closes its connection after each response, so that each request pays for a new one.

use aws_sdk_s3::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_smithy_runtime_api::{
    box_error::BoxError, client::interceptors::context::BeforeDeserializationInterceptorContextRef,
};
use std::sync::atomic::{AtomicU32, Ordering};

/// Responses in a row that end their connection. A store that keeps connections closes one now and then, too.
const IN_A_ROW: u32 = 32;

/// Watches the responses of one store.
#[derive(Debug, Default)]
pub(super) struct ClosingStore {
    in_a_row: AtomicU32,
}

impl ClosingStore {
    /// Records a response. Returns true when it completes a run of [`IN_A_ROW`] that close their connection.
    fn heed(&self, closes: bool) -> bool {
        if !closes {
            self.in_a_row.store(0, Ordering::Relaxed);
            return false;
        }
        self.in_a_row.fetch_add(1, Ordering::Relaxed) + 1 == IN_A_ROW
    }
}

impl Intercept for ClosingStore {
    fn name(&self) -> &'static str {
        "ClosingStore"
    }

    fn read_before_deserialization(
        &self,
        context: &BeforeDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let reply = context.response();
        // An error may end its connection for a reason of its own.
        let closes = reply.headers().get("connection").is_some_and(|v| v.eq_ignore_ascii_case("close"));
        if reply.status().is_success() && self.heed(closes) {
            tracing::warn!("the object store closes the connection after each answer, which makes all requests slower");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_always_closes_is_named_once_and_one_that_does_so_now_and_then_never() {
        let replies = |closes: fn(u32) -> bool| {
            let store = ClosingStore::default();
            (0..10 * IN_A_ROW).filter(|i| store.heed(closes(*i))).count()
        };
        assert_eq!(replies(|_| true), 1);
        assert_eq!(replies(|i| !i.is_multiple_of(IN_A_ROW)), 0);
    }
}
