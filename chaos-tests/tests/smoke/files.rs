//! File data and names, while the processes of a mount are killed.

use super::*;
use crate::delegations::own_directory;
use fusefs_chaos_tests::{
    stack::cache_space,
    tree::{differences, manifest},
};

/// Sizes of files whose data is inline, staged, and in objects.
const SIZES: [usize; 3] = [3_000, 100_000, 5_000_000];

/// Opens a file of each size and writes it, overwrites a part and truncates it, without `fsync` or `close`.
fn write_unsynced(application: &mut Application) -> Result<()> {
    application.does("files = []")?;
    SIZES.iter().try_for_each(|size| {
        application.does(&format!("f = open('{size}', O_RDWR | O_CREAT); files.append(f)"))?;
        application.does(&format!("write(f, b'a' * {size}); ftruncate(f, {size} - 10); pwrite(f, b'bb', 7)"))
    })
}

fn ensure_written(stack: &Stack, mount: usize) -> Result<()> {
    SIZES.iter().try_for_each(|size| {
        let mut want = vec![b'a'; size - 10];
        want[7..9].copy_from_slice(b"bb");
        ensure!(fs::read(stack.at(mount).join(size.to_string()))? == want, "the file of {size} bytes differs");
        Ok(())
    })
}

/// Checks: SEMANTICS client-kills.
#[test]
fn unsynced_writes_and_open_files_survive_a_kill_of_the_client() -> Result<()> {
    let stack = two_mounts(SINGLE, "")?;
    let mut application = Application::start(stack.at(0))?;
    write_unsynced(&mut application)?;
    application.does("gone = open('gone', O_RDWR | O_CREAT); write(gone, b'kept'); unlink('gone')")?;
    kill_client(&stack, 0)?;
    application.does("assert pread(gone, 9, 0) == b'kept'")?;
    application.does("for f in files: close(f)")?;
    ensure_written(&stack, 1)
}

#[test]
fn the_next_mount_replays_the_journal_of_a_killed_mount() -> Result<()> {
    let mut stack = two_mounts(SINGLE, "")?;
    let mut application = Application::start(stack.at(0))?;
    write_unsynced(&mut application)?;
    ensure!(stack.clients[0].kill());
    drop(application);
    stack.clients[0].start()?;
    ensure_written(&stack, 0)?;
    stack.clients[0].stop()?;
    ensure_written(&stack, 1)
}

/// The metanode is down during the changes, so only the journal has them, and it has no file data.
#[test]
fn the_next_mount_replays_a_journal_that_has_only_names() -> Result<()> {
    let mut stack = two_mounts(SINGLE, "")?;
    let mut application = Application::start(stack.at(0))?;
    let dir = own_directory(&stack, &stack.at(0).join("a/b"))?;
    application.does(&format!("import signal; chdir('{}')", dir.display()))?;
    application.does("for n in range(100): symlink('x', 'burst'); unlink('burst')")?; // keeps the delegation
    ensure!(stack.servers.metanodes[0].kill());
    let changes = format!("signal.alarm({}); mkdir('made'); rename('first', 'moved')", HANG.as_secs());
    application.does(&changes).context("the mount has no delegation")?;
    ensure!(stack.clients[0].kill());
    drop(application);
    stack.servers.metanodes[0].start()?;
    stack.servers.metanodes[0].wait_http("/readyz")?;
    stack.clients[0].start()?;
    let names = sh(&dir, "ls", &[])?;
    ensure!(names == "made\nmoved\n", "{names}");
    stack.clients[0].stop()?;
    let names = sh(&stack.at(1).join(dir.strip_prefix(stack.at(0))?), "ls", &[])?;
    ensure!(names == "made\nmoved\n", "on the other mount: {names}");
    Ok(())
}

#[test]
fn a_mount_outlives_its_keeper_its_supervisor_and_an_upgrade() -> Result<()> {
    let stack = two_mounts(SINGLE, "")?;
    let (mount, mut application) = (&stack.clients[0], Application::start(stack.at(0))?);
    write_unsynced(&mut application)?;
    let first = mount.serving()?;
    run(&stack, &format!("upgrade {}", stack.at(0).display()))?;
    ensure!(mount.serving()?.client != first.client, "the upgrade kept the client");
    for victim in [first.keeper, first.supervisor] {
        kill(Pid::from_raw(victim.context("no process")?.try_into()?), Signal::SIGKILL)?;
        eventually(HANG, || mount.serving().map(|now| now.keeper != victim && now.supervisor != victim))?;
    }
    kill_client(&stack, 0)?;
    application.does("for f in files: close(f)")?;
    ensure_written(&stack, 1)
}

#[test]
fn names_and_attributes_survive_a_kill_and_show_on_another_mount() -> Result<()> {
    let stack = two_mounts(SINGLE, "--partitions 3")?;
    shell(&stack, 0, "mkdir -p a/b c; for n in $(seq 200); do echo $n >a/b/$n; done; rm a/b/1?; mv a/b c/moved")?;
    shell(&stack, 0, "ln c/moved/2 hard; ln -s c/moved soft; setfattr -n user.k -v v hard; setfacl -m u:7:r hard")?;
    kill_client(&stack, 0)?;
    let seen = shell(&stack, 1, "ls soft/ | wc -l; stat -c %h hard; getfattr --only-values -n user.k soft/2")?;
    ensure!(seen == "190\n2\nv", "{seen}");
    ensure!(shell(&stack, 1, "getfacl -n hard")?.contains("user:7:r--"));
    let different = differences(&manifest(stack.at(0))?, &manifest(stack.at(1))?);
    ensure!(different.is_empty(), "{different:#?}");
    run(&stack, "fsck work").map(drop)
}

#[test]
fn a_warm_disk_cache_serves_reads_after_a_kill_while_the_store_is_down() -> Result<()> {
    let (mut stack, data) = (two_mounts(SINGLE, "")?, random(1, 6 << 20));
    fs::write(stack.at(0).join("large"), &data)?;
    let space = cache_space()?;
    let cache = space.path().join("cache").display().to_string();
    let reader = stack.mount("work", &["--cache-dir", &cache])?;
    run(&stack, &format!("warm {}", stack.at(reader).display()))?;
    kill_client(&stack, reader)?;
    stack.s3.child.kill()?;
    ensure!(fs::read(stack.at(reader).join("large"))? == data);
    Ok(())
}
