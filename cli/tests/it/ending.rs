//! How servers end.

use crate::{Home, PROGRAM};
use nix::{
    sys::signal::{SigSet, Signal, kill},
    unistd::Pid,
};
use std::{
    process::{Command, Stdio},
    sync::mpsc,
    time::Duration,
};

/// A server ends within this time of the request to end.
const END_MAX: Duration = Duration::from_secs(30);

#[test]
fn a_server_ends_in_order_when_it_is_told_to_before_it_listens() {
    let home = Home::new();
    let mut terminate = SigSet::empty();
    terminate.add(Signal::SIGTERM);
    for line in [
        &["master", "--listen", "127.0.0.1:0", "--data-dir", "master"][..],
        &["metanode", "--listen", "127.0.0.1:0", "--data-dir", "meta", "--master", "127.0.0.1:1"],
    ] {
        let mut server = Command::new(PROGRAM);
        server.args(line).current_dir(home.path()).env_clear().env("HOME", home.path());
        server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // A process begins with the signals blocked that its parent has blocked. So this one waits for the server.
        terminate.thread_block().unwrap();
        let started = server.spawn();
        terminate.thread_unblock().unwrap();
        let mut server = started.unwrap();
        let pid = Pid::from_raw(server.id().cast_signed());
        kill(pid, Signal::SIGTERM).unwrap();
        let (tell, told) = mpsc::channel();
        let waiting = std::thread::spawn(move || tell.send(server.wait().unwrap().code()));
        let code = told.recv_timeout(END_MAX);
        if code.is_err() {
            kill(pid, Signal::SIGKILL).unwrap();
        }
        let _ = waiting.join();
        assert_eq!(code, Ok(Some(0)), "{line:?}");
    }
}
