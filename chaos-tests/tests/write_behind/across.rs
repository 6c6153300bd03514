//! Late changes that concern two partitions.

use super::*;
use crate::eviction::Application;
use fusefs_types::limits::RANGE_INOS;

/// Two mounts, and the names of two directories in the root for each of two other partitions.
fn spread() -> Result<(Stack, Vec<Vec<String>>)> {
    let timeout = REVOKE_AFTER_MS.to_string();
    let stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_DELEGATION_TIMEOUT_MS", &timeout)])?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "3"])?;
    let (stack, mut dirs, mut names) = (two_mounts(stack)?, vec![Vec::new(); 3], 0..);
    eventually(SOON, || {
        let name = format!("d{}", names.next().unwrap_or(0));
        fs::create_dir(stack.at(0).join(&name))?;
        dirs[(fs::metadata(stack.at(0).join(&name))?.ino() / RANGE_INOS) as usize].push(name);
        Ok(dirs[1..].iter().all(|names| names.len() > 1))
    })?;
    Ok((stack, dirs.split_off(1)))
}

/// The first mount acknowledges `late` in the directories with the descriptors `x` and `y`, and is frozen while the
/// second one runs `meanwhile`.
fn merge(stack: &mut Stack, [x, y]: [&String; 2], [before, late, meanwhile]: [&str; 3]) -> Result<()> {
    let (frozen, mut program) = (stack.clients[0].serving()?, Application::start(stack.at(0))?);
    program.does(&format!("x, y = open('{x}', 0), open('{y}', 0); chdir(y); {before}"))?;
    let dirs = [x, y].map(|name| stack.at(0).join(name));
    let bursts = || dirs.iter().try_for_each(|dir| burst(dir));
    eventually(SOON, || Ok(bursts().is_ok() && is_delegated(stack, &dirs[0])? && is_delegated(stack, &dirs[1])?))?;
    bursts()?;
    program.does("[stat(name, dir_fd=d) for d in (x, y) for name in listdir(d)]; fsync(x); fsync(y)")?;
    signal_metanode(stack, Signal::SIGSTOP)?;
    program.does(late)?;
    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    replace_metanode(stack)?;
    Application::start(stack.at(1))?.does(meanwhile)?;
    ensure!(total(stack, REVOKED)? == 1);
    MountedClient::signal(&frozen, Signal::SIGCONT)?;
    program.does("fsync(x); fsync(y)")?;
    eventually(SOON, || Ok(stack.status()?.contains(".conflict-")))?;
    judge(stack)
}

/// Checks: SEMANTICS late-changes.
#[test]
#[ignore = "full: a rare conflict across partitions"]
fn a_removed_directory_returns_into_a_parent_in_another_partition() -> Result<()> {
    let (mut stack, dirs) = spread()?;
    let (scratch, own) = (&dirs[0][0], &dirs[0][1]);
    let ino = fs::metadata(stack.at(0).join(scratch))?.ino();
    let late = "mknod('part', dir_fd=x); symlink('new', 'tmp'); rename('tmp', 'state'); mknod('_SUCCESS')";
    merge(&mut stack, [scratch, own], ["mknod('state')", late, &format!("rmdir('{scratch}')")])?;
    let own = stack.at(1).join(own);
    ensure!(own.join("state").is_symlink() && own.join("_SUCCESS").exists());
    ensure!(stack.at(1).join(format!("removed.conflict-{ino}/part")).exists());
    Ok(())
}

/// Checks: SEMANTICS late-changes.
#[test]
#[ignore = "full: a rare conflict across partitions"]
fn the_source_of_a_copy_stays_if_another_partition_has_left_the_copy_out() -> Result<()> {
    let (mut stack, dirs) = spread()?;
    let (to, from) = (&dirs[0][0], &dirs[1][0]);
    let late = "rename('tmp', 'copy', src_dir_fd=x, dst_dir_fd=x); unlink('source')";
    merge(&mut stack, [to, from], ["mknod('source'); mknod('tmp', dir_fd=x)", late, &format!("unlink('{to}/tmp')")])?;
    ensure!(stack.at(1).join(from).join("source").exists(), "neither source nor copy is left");
    Ok(())
}
