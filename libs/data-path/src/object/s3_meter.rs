//! Sees an upload move over a slow link, so that its timeouts count from its last progress.

use super::{ObjectBody, sending::Sending};
use aws_sdk_s3::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_smithy_runtime_api::{box_error::BoxError, client::interceptors::context::BeforeTransmitInterceptorContextMut};
use aws_smithy_types::body::SdkBody;
use bytes::Bytes;
use fusefs_deadline::Headway;
use http_body::{Body, Frame, SizeHint};
use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::Instant;

/// A body that takes longer to pass to the HTTP client waits for the link. A faster one proves nothing: buffers take it
/// also when the store hangs.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Largest frames before and after that. The HTTP client buffers 16, and their way to the store cannot be seen.
const FAST_FRAME_BYTES: usize = 256 << 10;
const SLOW_FRAME_BYTES: usize = 4 << 10;

/// The body of one attempt, and where its progress is reported.
#[derive(Clone, Debug)]
pub(super) struct UploadMeter {
    pub body: ObjectBody,
    /// Of the attempt, and of all uploads to the store.
    pub headways: [Headway; 2],
    pub sending: Arc<Sending>,
}

impl Intercept for UploadMeter {
    fn name(&self) -> &'static str {
        "UploadMeter"
    }

    /// The same bytes take the place of the body once it is signed.
    fn modify_before_transmit(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let meter = self.clone();
        let metered = move || MeteredBody { meter: meter.clone(), begun: None, next: 0, rest: Bytes::new(), sent: 0 };
        *context.request_mut().body_mut() = SdkBody::retryable(move || SdkBody::from_body_1_x(metered()));
        Ok(())
    }
}

struct MeteredBody {
    meter: UploadMeter,
    begun: Option<Instant>,
    /// The part that follows `rest`.
    next: usize,
    rest: Bytes,
    sent: u64,
}

impl Body for MeteredBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            let Some(part) = this.meter.body.parts().get(this.next) else { return Poll::Ready(None) };
            (this.rest, this.next) = (part.clone(), this.next + 1);
        }
        let is_slow = this.begun.get_or_insert_with(Instant::now).elapsed() >= SLOW_AFTER;
        let frame = this.rest.split_to(this.rest.len().min(if is_slow { SLOW_FRAME_BYTES } else { FAST_FRAME_BYTES }));
        this.sent += frame.len() as u64;
        if is_slow {
            this.meter.headways.iter().for_each(Headway::step);
            this.meter.sending.crawls_to(this.sent);
        }
        Poll::Ready(Some(Ok(Frame::data(frame))))
    }
    fn is_end_stream(&self) -> bool {
        self.sent == self.meter.body.len()
    }
    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.meter.body.len() - self.sent)
    }
}
