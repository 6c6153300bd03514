//! Until it is evicted, a dead machine holds little, and blocks only calls that need it.

use super::*;

/// Checks: SEMANTICS bursts.
#[test]
fn a_slow_writer_gets_no_directory_and_no_writer_a_shared_root() -> Result<()> {
    let (mut stack, _gate) = two_mounts(1, &[], ("", &[]))?;
    for n in 0..20 {
        fs::write(stack.at(0).join(SHARED).join(n.to_string()), "slow")?;
        pause(Duration::from_millis(500));
    }
    (0..3).try_for_each(|_| burst(stack.at(0)))?;
    ensure!(total(&stack, "fusefs_delegated_total")? == 0);
    ensure!(stack.clients[0].kill() && fs::read_dir(stack.at(1).join(SHARED))?.count() == 20);
    Ok(())
}

#[test]
fn a_rename_that_waits_for_a_silent_mount_blocks_no_other_rename() -> Result<()> {
    let (stack, _gate) = two_mounts(1, &[], ("", &[]))?;
    let (mut waiter, mut other) = (Application::start(stack.at(1))?, Application::start(stack.at(1))?);
    other.does("mkdir('x'); mkdir('y'); mknod('x/f'); mknod('x/g')")?;
    let frozen = stack.clients[0].serving()?;
    delegate(&stack)?;
    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    pause(Duration::from_millis(1100));
    let recalls = total(&stack, "fusefs_call_backs_total")?;
    let waiter = thread::spawn(move || waiter.does(&format!("stat('{SHARED}'); rename('x/f', '{SHARED}/f')")));
    eventually(SOON, || Ok(total(&stack, "fusefs_call_backs_total")? > recalls))?;
    let other = thread::spawn(move || other.does("rename('x/g', 'y/g')"));
    eventually(SOON / 4, || Ok(other.is_finished())).context("the unrelated rename waits")?;
    ensure!(!waiter.is_finished());
    MountedClient::signal(&frozen, Signal::SIGCONT)?;
    [waiter, other].into_iter().try_for_each(|rename| rename.join().ok().context("a panic")?)
}
