//! Earlier programs, and what earlier builds have stored.

use super::*;
use fusefs_chaos_tests::{shell::sh, stack::program};

/// Checks: PROTOCOL 103.
#[test]
#[ignore = "full: builds an earlier release"]
fn earlier_releases_are_refused_before_any_upload() -> Result<()> {
    let (mut stack, gate, _keys) = start(ONE, BOTH, &[])?;
    run(&stack, "snapshot create work saved --now")?;
    let old = |stack: &Stack, release: &str, line: &str| {
        let mut command = Command::new("timeout");
        let keys = [("AWS_ACCESS_KEY_ID", &stack.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &stack.s3.secret_key)];
        command.args(["8", &format!("fusefs-{release}")]).args(line.split(' ')).envs(stack.env()).envs(keys);
        let out = command.current_dir(stack.tmp()).output()?;
        anyhow::Ok((out.status.success(), String::from_utf8([out.stdout, out.stderr].concat())?))
    };
    fs::create_dir(stack.tmp().join("old"))?;
    for release in ["12efeeca", "9895f1cd"] {
        ensure!(old(&stack, release, "store list")?.0);
        let masters = stack.dir.master_addrs().join(",");
        let metanode = format!("metanode --listen 127.0.0.1:0 --data-dir {release} --master {masters}");
        for line in ["mount work old --no-keeper", "fsck work", &metanode] {
            let (is_done, said) = old(&stack, release, line)?;
            ensure!(!is_done && said.contains("encrypted or compressed; upgrade"), "{release} {line}: {said}");
        }
    }
    let (_, said) = old(&stack, "9895f1cd", &format!("backup verify {}", url(&stack)))?;
    ensure!(said.contains("needs a newer fusefs") && gate.data_requests() == [0, 0], "{said}");

    // Its masters must not add a plain store when an encrypted one is asked for.
    stack.kill_everything();
    [stack.dir.master_dir(0), stack.dir.metanode_dir(0)].iter().try_for_each(fs::remove_dir_all)?;
    stack.servers = fusefs_local_cluster::ProcessCluster::new(&stack.dir, Path::new("fusefs-9895f1cd"), &[])?;
    stack.servers.start()?;
    let add = format!("store add main {}/old", stack.tmp().display());
    says(&stack, 1, &format!("{add}{BOTH}"), "newer version")?;
    ensure!(fs::read_dir(stack.tmp().join("old"))?.count() == 0);
    run(&stack, &add)?;
    // They refuse the question for sources, too, which is no failure of a check.
    run(&stack, "volume create plain --partitions 1")?;
    run(&stack, "fsck plain").map(drop)
}

/// The archive has a key, the tree `files`, and a store of each coding with a snapshot of that tree.
#[test]
fn the_first_coded_stores_are_read() -> Result<()> {
    let script = r#"tar -xf "$1/tests/fixtures/coded-1.tar.xz"
        for store in "both --key-file key" "encrypted --key-file key" compressed; do
            set -- $store; "$0" backup export "${@:2}" "$PWD/$1" saved "$1.out"; diff -r files "$1.out"
        done"#;
    sh(scratch()?.path(), "bash", &["-ec", script, program()?.to_str().unwrap(), env!("CARGO_MANIFEST_DIR")]).map(drop)
}
