//! What earlier builds have stored.

use super::*;
use fusefs_chaos_tests::{shell::sh, stack::program};

/// The archive has a key, the tree `files`, and a store of each coding with a snapshot of that tree.
#[test]
fn the_first_coded_stores_are_read() -> Result<()> {
    let script = r#"tar -xf "$1/tests/fixtures/coded-1.tar.xz"
        for store in "both --key-file key" "encrypted --key-file key" compressed; do
            set -- $store; "$0" backup export "${@:2}" "$PWD/$1" saved "$1.out"; diff -r files "$1.out"
        done"#;
    sh(scratch()?.path(), "bash", &["-ec", script, program()?.to_str().unwrap(), env!("CARGO_MANIFEST_DIR")]).map(drop)
}
