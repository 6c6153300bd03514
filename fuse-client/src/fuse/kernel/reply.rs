//! Replies to the kernel, each sent exactly once.

use super::abi::Out;
use super::buffers::touch_for_reading;
use super::decode::KernelMessage;
use super::encode::errno;
use super::slots::HeldSlot;
use super::stats::{RequestTimer, ServeStats};
use super::trace::{TracedRequest, Tracer};
use fusefs_types::FsResult;
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The kernel connection, as all code that writes to it sees it.
pub(super) struct KernelLink {
    pub device: File,
    pub stats: Arc<ServeStats>,
    pub tracer: Arc<Tracer>,
    /// Unmounted: the kernel waits for no reply any more.
    pub ended: AtomicBool,
    /// This process plays dead: it sends no more replies.
    pub abandoned: AtomicBool,
}

impl KernelLink {
    pub(super) fn new(fd: std::os::fd::OwnedFd) -> KernelLink {
        let (stats, tracer, ended, abandoned) = Default::default();
        KernelLink { device: fd.into(), stats, tracer, ended, abandoned }
    }

    /// One message without data.
    pub(crate) fn write(&self, message: &[u8]) -> io::Result<()> {
        (&self.device).write(message).map(|_| ())
    }
    /// Sends a reply that needs no [`KernelReply`].
    pub(crate) fn error(&self, raw_unique: u64, errno: i32) {
        // An error means that the kernel does not wait for the reply any more.
        let _ = self.write(Out::default().finish(-errno, raw_unique, 0));
    }
}

/// The duty to reply to one request. If it is dropped without a reply, the application sees EIO.
pub(super) struct KernelReply {
    link: Arc<KernelLink>,
    raw_unique: u64,
    /// Where the request is stored until its reply is sent (kernels without RESEND).
    held: Option<HeldSlot>,
    timer: RequestTimer,
    /// While another command looks on.
    traced: Option<Box<TracedRequest>>,
    /// Gives what is sent in place of ESTALE or EIO.
    substitute: Option<Box<dyn FnOnce() -> Option<Out> + Send + Sync>>,
    replied: bool,
}

impl KernelReply {
    /// The request was read just now.
    pub(crate) fn new(link: Arc<KernelLink>, request: &KernelMessage<'_>, held: Option<HeldSlot>) -> KernelReply {
        let (raw_unique, timer) = (request.header.raw_unique, RequestTimer::start(request));
        let traced = link.tracer.request(request);
        KernelReply { link, raw_unique, held, timer, traced, substitute: None, replied: false }
    }

    /// The request has to wait: a small one leaves its big place to others.
    pub(crate) fn waits(&mut self) {
        if let Some(held) = &mut self.held {
            held.move_aside();
        }
    }

    /// If the session or the cluster fails this request, the reply is what this function returns.
    pub(crate) fn or_else(&mut self, substitute: impl FnOnce() -> Option<Out> + Send + Sync + 'static) {
        self.substitute = Some(Box::new(substitute));
    }

    /// An error, by number. True when the kernel waits no more.
    pub(crate) fn error(mut self, errno: i32) -> bool {
        let substitute = self.substitute.take().filter(|_| matches!(errno, libc::ESTALE | libc::EIO));
        match substitute.and_then(|substitute| substitute()) {
            Some(out) => self.out(out),
            None => self.send(Out::default(), -errno, &[]),
        }
    }
    /// Sends a fixed-size reply.
    pub(crate) fn out(self, out: Out) -> bool {
        self.send(out, 0, &[])
    }
    /// Sends a reply that is data.
    pub(crate) fn data(self, data: &[u8]) -> bool {
        self.parts(&[data])
    }
    /// Sends a reply that is data in several places, in this order. The kernel's copy is the only one.
    pub(crate) fn parts(self, parts: &[&[u8]]) -> bool {
        self.send(Out::default(), 0, parts)
    }
    /// Either.
    pub(crate) fn result(self, result: FsResult<Out>) -> bool {
        match result {
            Ok(out) => self.out(out),
            Err(e) => self.error(errno(e)),
        }
    }
    /// Sends a reply without a value.
    pub(crate) fn empty(self, result: FsResult<()>) -> bool {
        self.result(result.map(|()| Out::default()))
    }

    fn send(mut self, mut out: Out, error: i32, data: &[&[u8]]) -> bool {
        self.replied = true;
        if self.link.abandoned.load(Ordering::Acquire) {
            return false;
        }
        let len = data.iter().map(|part| part.len()).sum();
        let head = out.finish(error, self.raw_unique, len);
        let written = if len == 0 {
            if let Some(held) = &mut self.held {
                held.keep_reply(head);
            }
            self.link.write(head)
        } else {
            data.iter().for_each(|part| touch_for_reading(part));
            let all: Vec<IoSlice<'_>> = std::iter::once(head).chain(data.iter().copied()).map(IoSlice::new).collect();
            (&self.link.device).write_vectored(&all).map(|_| ())
        };
        let delivered = self.delivered(written);
        self.link.stats.replied(&self.timer, -error, len);
        if let Some(traced) = self.traced.take() {
            self.link.tracer.replied(*traced, self.timer.elapsed(), -error, (out.body(), len));
        }
        if let Some(mut held) = self.held.take() {
            held.release();
        }
        delivered
    }

    fn delivered(&self, written: io::Result<()>) -> bool {
        let Err(error) = written else { return true };
        match error.raw_os_error() {
            // The kernel does not wait any more (an interrupted wait that was never sent, an earlier reply).
            Some(libc::ENOENT) => {
                self.link.stats.add(&self.link.stats.late_replies);
                true
            }
            Some(libc::ENODEV | libc::ECONNABORTED) => false,
            _ => {
                tracing::error!(
                    %error,
                    unique = self.raw_unique,
                    "the kernel refused a reply; the application sees EIO"
                );
                self.link.stats.add(&self.link.stats.dropped_replies);
                self.link.error(self.raw_unique, libc::EIO);
                true
            }
        }
    }
}

impl Drop for KernelReply {
    fn drop(&mut self) {
        if self.replied || self.link.abandoned.load(Ordering::Acquire) || self.link.ended.load(Ordering::Acquire) {
            return;
        }
        tracing::error!(unique = self.raw_unique, "a request was dropped without an answer; the application sees EIO");
        self.link.stats.add(&self.link.stats.dropped_replies);
        self.link.stats.replied(&self.timer, libc::EIO, 0);
        if let Some(traced) = self.traced.take() {
            self.link.tracer.replied(*traced, self.timer.elapsed(), libc::EIO, (&[], 0));
        }
        self.link.error(self.raw_unique, libc::EIO);
        if let Some(mut held) = self.held.take() {
            held.release();
        }
    }
}
