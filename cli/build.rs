//! Gives a release build the commit that it is made from, as `FUSEFS_BUILT_FROM`, and as the suffix `FUSEFS_BUILD` of
//! its version. Other builds have none, so that a commit does not make Cargo build them again.
//! Without a Git repository, `FUSEFS_COMMIT` names it.

use std::{env, process::Command};

fn git(args: &[&str]) -> Option<String> {
    let out = Command::new("git").args(args).output().ok().filter(|out| out.status.success())?;
    Some(String::from_utf8(out.stdout).ok()?.trim().to_owned())
}

fn head() -> Option<String> {
    // An unpacked archive may lie within another project's repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    println!("cargo::rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=FUSEFS_COMMIT");
    let given = env::var("FUSEFS_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = given.or_else(|| if is_release { head() } else { None });
    println!("cargo::rustc-env=FUSEFS_BUILT_FROM={}", commit.as_deref().unwrap_or_default());
    println!("cargo::rustc-env=FUSEFS_BUILD={}", commit.map(|commit| format!(" ({commit})")).unwrap_or_default());
}
