//! The branch of `scripts/dev` for macOS, with programs that respond as a Mac's do.

use anyhow::{Result, ensure};
use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

/// What the script prints. Its `PATH` has only `dirname` and these programs, so any other tool fails it.
fn dev(programs: &[(&str, &str)], args: &[&str]) -> Result<String> {
    let home = tempfile::tempdir()?;
    for (name, text) in [("uname", "echo Darwin"), ("dirname", "/usr/bin/dirname \"$1\"")].iter().chain(programs) {
        fs::write(home.path().join(name), format!("#!/bin/sh\n{text}\n"))?;
        fs::set_permissions(home.path().join(name), fs::Permissions::from_mode(0o755))?;
    }
    let mut bash = Command::new("/bin/bash");
    bash.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/dev")).args(args).env_clear();
    bash.env("HOME", home.path()).env("PATH", home.path()).env("BASH_COMPAT", "32");
    if programs.iter().any(|(name, _)| *name == "fusefs") {
        bash.env("FUSEFS_BIN", "fusefs");
    }
    let out = bash.output()?;
    Ok(String::from_utf8([out.stdout, out.stderr].concat())?)
}

#[test]
fn on_a_mac_the_first_command_needs_only_rust_and_its_linker() -> Result<()> {
    let said = dev(&[("xcode-select", "true"), ("cargo", "echo cargo \"$@\""), ("ln", "true")], &["--build"])?;
    let build =
        "cargo build --config .cargo/quick.toml --target-dir target/quick -p fusefs-cli --no-default-features\n";
    ensure!(said.ends_with(build), "{said}");
    let said = dev(&[("fusefs", "echo \"$@\"")], &["/Users/ann/fusefs"])?;
    ensure!(said == "dev /Users/ann/fusefs\n", "{said}");
    let said = dev(&[("xcode-select", "exit 2")], &[])?;
    ensure!(said.ends_with("xcode-select --install\n"), "{said}");
    Ok(())
}
