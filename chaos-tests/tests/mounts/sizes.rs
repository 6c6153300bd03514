//! Calls that stop at the kernel's size of a file, without asking for its attributes.

use anyhow::{Result, ensure};
use fusefs_chaos_tests::stack::Stack;
use rustix::fs::{FlockOperation, copy_file_range, flock, sendfile};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

/// Sizes that grow within a page, to its end, by the first byte of a new one, by many, and that shrink in between.
const SIZES: [usize; 9] = [10, 100, 4096, 4097, 300_000, 5000, 9000, 0, 1];

/// What a loop of one of the two calls copies from the start of a file.
fn copied(from: &File, to: &Path, by_sendfile: bool) -> Result<Vec<u8>> {
    let (target, mut at) = (File::create(to)?, 0);
    let mut step = || match by_sendfile {
        true => sendfile(&target, from, Some(&mut at), 1 << 20),
        false => copy_file_range(from, Some(&mut at), &target, None, 1 << 20),
    };
    while step()? > 0 {}
    Ok(fs::read(to)?)
}

#[test]
fn copies_in_the_kernel_get_the_size_of_the_open_or_the_lock() -> Result<()> {
    let mut stack = Stack::start(super::ONE)?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "1"])?;
    // However slow the machine, the kernel still trusts the old size.
    (0..2).try_for_each(|_| stack.mount("home", &["--attr-validity", "60000"]).map(drop))?;
    let (here, there, copy) = (stack.at(0).join("f"), stack.at(1).join("f"), stack.at(0).join("copy"));
    fs::write(&here, b"")?;
    for (by_sendfile, by_lock) in [(false, false), (true, false), (false, true), (true, true)] {
        let held = File::open(&here)?;
        for (round, size) in SIZES.into_iter().enumerate() {
            fs::read(&here)?;
            fs::metadata(&here)?;
            let want = vec![b'a' + round as u8; size];
            fs::write(&there, &want)?;
            let opened = if by_lock { held.try_clone()? } else { File::open(&here)? };
            if by_lock {
                flock(&opened, FlockOperation::LockShared)?;
            }
            let got = copied(&opened, &copy, by_sendfile)?;
            ensure!(got == want, "{} of {size} bytes; sendfile: {by_sendfile}, lock: {by_lock}", got.len());
            let mut seen = vec![0; size];
            held.read_exact_at(&mut seen, 0)?;
            ensure!(seen == want, "an earlier descriptor reads other bytes, at size {size}");
            flock(&opened, FlockOperation::Unlock)?;
        }
    }
    Ok(())
}
