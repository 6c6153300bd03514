//! File locks between mounts.

use super::*;
use crate::eviction::TAKE_LOCK;

const TRY_LOCK: &str = "flock(lock, LOCK_EX | LOCK_NB)";

/// Checks: SEMANTICS data-under-a-lock.
#[test]
fn a_lock_excludes_other_mounts_through_kills_and_passes_on_its_data() -> Result<()> {
    let mut stack = two_mounts(Shape { masters: 1, metanodes: 3 }, "")?;
    let (mut holder, mut waiter) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(TAKE_LOCK)?;
    holder.does("data = open('data', O_RDWR | O_CREAT); lockf(data, LOCK_EX, 10, 0)")?;
    waiter.does("lock = open('lock', O_RDWR); data = open('data', O_RDWR); assert read(data, 9) == b''")?;
    holder.does("write(data, b'first')")?;
    kill_client(&stack, 0)?;
    kill_each_metanode(&mut stack)?;
    ensure!(waiter.tries(TRY_LOCK)? == "EAGAIN", "two mounts hold one flock");
    ensure!(waiter.tries("lockf(data, LOCK_EX | LOCK_NB, 5, 9)")? == "EAGAIN", "two mounts hold one byte");
    waiter.does("lockf(data, LOCK_EX | LOCK_NB, 5, 10)")?;
    holder.does("fsync(data); flock(lock, LOCK_UN)")?;
    waiter.does(TRY_LOCK)?;
    waiter.does("assert pread(data, 9, 0) == b'first'")?;
    // The data of the locked file itself needs no fsync.
    holder.does("pwrite(data, b'second', 0); lockf(data, LOCK_UN, 10, 0)")?;
    waiter.does("lockf(data, LOCK_EX | LOCK_NB, 10, 0); assert pread(data, 9, 0) == b'second'")
}

/// Checks: SEMANTICS eviction.
#[test]
fn a_standby_gets_the_lock_of_a_dead_machine() -> Result<()> {
    let mut stack = two_mounts(SINGLE, "--evict-after 30s")?;
    let (mut holder, mut standby) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(TAKE_LOCK)?;
    standby.does("lock = open('lock', O_RDWR)")?;
    ensure!(stack.clients[0].kill());
    ensure!(standby.tries(TRY_LOCK)? == "EAGAIN", "the dead mount held no lock");
    eventually(HANG, || Ok(standby.tries(TRY_LOCK)? == "ok"))
}
