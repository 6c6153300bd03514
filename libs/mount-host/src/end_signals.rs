//! The signals that unmount. A closed terminal does, too, or its mount would be left waiting; under nohup(1) it does
//! not.

use anyhow::{Context, Result};
use std::{io, mem::MaybeUninit};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// From its creation on, these signals do not end the process.
pub struct EndSignals(Vec<Signal>);

impl EndSignals {
    /// Installs the handlers.
    pub fn new() -> Result<EndSignals> {
        let hangup = (!ignores_hangup()).then(SignalKind::hangup);
        let all = [SignalKind::terminate(), SignalKind::interrupt()].into_iter().chain(hangup).map(signal);
        all.collect::<io::Result<_>>().map(EndSignals).context("handling signals")
    }

    /// Waits for the next one.
    pub async fn next(&mut self) {
        futures::future::select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }

    /// Waits for one, or for another reason to end.
    pub async fn or(mut self, other: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.next() => {}
            () = other => {}
        }
    }
}

#[allow(unsafe_code)] // nix cannot read an action without setting one
fn ignores_hangup() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action the call only writes the present one, and all zeros are a valid action too.
    unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}
