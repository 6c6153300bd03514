//! The archive for macOS, made with what the tools of BSD and GNU have in common.

use super::{checksums, output};
use anyhow::Result;
use std::{env, fs, path::Path, process::Command};

/// The program stays as the linker has signed it.
pub(super) fn archive(root: &Path, (program, notices): (&Path, &str), out: &Path, version: &str) -> Result<()> {
    let (name, work) = (format!("fusefs-{version}-{}-macos", env::consts::ARCH), tempfile::tempdir()?);
    let tree = work.path().join(&name);
    [&tree, out].into_iter().try_for_each(fs::create_dir_all)?;
    fs::copy(program, tree.join("fusefs"))?;
    fs::write(tree.join(super::notices::FILE), notices)?;
    for document in ["LICENSE", "CHANGELOG.md"] {
        fs::copy(root.join(document), tree.join(document))?;
    }
    let mut tar = Command::new("tar");
    tar.env("COPYFILE_DISABLE", "1"); // no `._` files
    output(tar.arg("-czf").arg(out.join(format!("{name}.tar.gz"))).arg("-C").arg(work.path()).arg(&name))?;
    println!("{}:\n{}", out.display(), checksums(out)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_has_a_checksum_and_a_program_that_runs() {
        let out = tempfile::tempdir().unwrap();
        archive(&crate::root(), (Path::new("/bin/sh"), "notices"), out.path(), "1.2.3").unwrap();
        let script = "sha256sum --quiet -c SHA256SUMS; tar -xf *.tar.gz; test -s */THIRD-PARTY-NOTICES; \
                      fusefs-1.2.3-*-macos/fusefs -c 'echo runs'";
        assert_eq!(output(Command::new("sh").args(["-ec", script]).current_dir(&out)).unwrap(), "runs\n");
    }
}
