//! `cargo xtask dist` makes what users install, below `dist` in the target directory: the program and its debug
//! information, an archive, a Debian package, the list of the libraries in the program, and checksums. What the package
//! has besides the program is in `deploy/package`. The same commit and the same program give the same bytes.

pub mod chart;
pub mod image;
mod mac;
mod notices;
pub mod release;
mod sbom;
mod sums;

use crate::USAGE;
use anyhow::{Context, Result, bail, ensure};
use std::{
    env, fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use sums::checksums;

/// The servers, and their directories below `/var/lib/fusefs`.
const SERVERS: &[(&str, &str)] = &[("master", "master"), ("metanode", "meta")];
/// Where shells look for completions.
const COMPLETIONS: &[(&str, &str)] = &[
    ("bash", "usr/share/bash-completion/completions/fusefs"),
    ("zsh", "usr/share/zsh/vendor-completions/_fusefs"),
    ("fish", "usr/share/fish/vendor_completions.d/fusefs.fish"),
];
const MANUAL: &str = "usr/share/man/man1";
const DOCUMENTS: &str = "usr/share/doc/fusefs";
/// Shared libraries of the packages that the program depends on.
const LIBRARIES: &[&str] = &["libc.so.", "libm.so.", "libgcc_s.so.", "ld-linux-"];

/// What the command line says.
struct DistArgs {
    target: PathBuf,
    /// None = a release is built.
    binary: Option<PathBuf>,
    /// What the program is built for, such as `x86_64-unknown-linux-musl`; None = this machine.
    /// A static musl program cannot load NSS modules, so it knows only the users in `/etc/passwd`.
    triple: Option<String>,
}

impl DistArgs {
    fn read(root: &Path, mut words: impl Iterator<Item = String>) -> Result<DistArgs> {
        let mut args = DistArgs { target: root.join("target"), binary: None, triple: None };
        while let Some(flag) = words.next() {
            match (flag.as_str(), words.next()) {
                ("--target-dir", Some(path)) => args.target = std::path::absolute(path)?,
                ("--binary", Some(path)) => args.binary = Some(std::path::absolute(path)?),
                ("--target", Some(triple)) => args.triple = Some(triple),
                _ => bail!(USAGE),
            }
        }
        let own = format!("{}-", env::consts::ARCH);
        let runs = args.triple.as_ref().is_none_or(|triple| triple.starts_with(&own));
        ensure!(runs, "the program writes its own manual, so --target has to begin with {own}");
        Ok(args)
    }
}

/// Makes all of it.
pub fn make(root: &Path, words: impl Iterator<Item = String>) -> Result<()> {
    let DistArgs { target, binary, triple } = DistArgs::read(root, words)?;
    let (version, epoch, out) = (version(root)?, epoch(root)?, target.join("dist"));
    let built = match &binary {
        Some(file) => file.clone(),
        None => build(root, &target, triple.as_deref())?,
    };
    let (said, wanted) = (output(Command::new(&built).arg("--version"))?, format!("fusefs {version}"));
    // Tests make a package of a program with their hooks.
    let is_release = said.trim_end().split(" (").next() == Some(&wanted) && !said.contains("test hooks");
    let fits = if binary.is_some() { said.starts_with(&wanted) } else { is_release };
    ensure!(fits, "{} is `{}`, and not `{wanted}`", built.display(), said.trim_end());

    if out.exists() {
        fs::remove_dir_all(&out).with_context(|| out.display().to_string())?;
    }
    let notices = notices::text(root, triple.as_deref())?;
    if cfg!(target_os = "macos") {
        return mac::archive(root, (&built, &notices), &out, &version);
    }
    output(Command::new(root.join("scripts/split-debug")).args([&built, &out]))?;
    let program = out.join("fusefs");
    ensure!(program.exists(), "{} is to have the name fusefs", built.display());
    let bill = out.join(format!("fusefs-{version}.cdx.json"));
    fs::write(&bill, sbom::bill(&libraries(root, triple.as_deref())?, &read(&root.join("Cargo.lock"))?)?)?;

    let name = format!("fusefs-{version}-{}", triple.unwrap_or_else(|| format!("{}-linux", env::consts::ARCH)));
    let tree = out.join(&name);
    fill(root, &tree, &program)?;
    fs::copy(&bill, tree.join(DOCUMENTS).join("sbom.cdx.json"))?;
    [out.clone(), tree.join(DOCUMENTS)].iter().try_for_each(|dir| fs::write(dir.join(notices::FILE), &notices))?;
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX,a-s"]).arg(&tree))?;
    archive(&out, &name, &epoch)?;
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?;
    let package = out.join(format!("fusefs_{version}_{}.deb", architecture.trim()));
    let facts = [
        ("VERSION", version),
        ("ARCHITECTURE", architecture.trim().to_owned()),
        ("SIZE", kibibytes(&tree)?.to_string()),
        ("DEPENDS", depends(&output(Command::new("objdump").arg("-p").arg(&program))?)?),
    ];
    debian(root, &tree, &facts, &package, &epoch)?;
    fs::remove_dir_all(&tree)?;
    let made = checksums(&out)?;
    println!("{}:\n{made}", out.display());
    Ok(())
}

/// Builds a release.
fn build(root: &Path, target: &Path, triple: Option<&str>) -> Result<PathBuf> {
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--release", "--locked", "--package", "fusefs-cli", "--target-dir"]).arg(target);
    output(cargo.args(triple.map(|triple| format!("--target={triple}"))).current_dir(root))?;
    Ok(target.join(triple.unwrap_or_default()).join("release/fusefs"))
}

/// Puts everything into `tree` that archive and package bring.
fn fill(root: &Path, tree: &Path, program: &Path) -> Result<()> {
    output(Command::new("cp").arg("-R").arg(root.join("deploy/package/tree")).arg(tree))?;
    for dir in ["usr/bin", "usr/sbin", "usr/lib/systemd/system", MANUAL, DOCUMENTS] {
        fs::create_dir_all(tree.join(dir))?;
    }
    fs::copy(program, tree.join("usr/bin/fusefs"))?;
    // mount(8) and umount(8) look for them in /sbin, which is /usr/sbin.
    for helper in ["mount.fusefs", "mount.fuse.fusefs", "umount.fuse.fusefs"] {
        symlink("../bin/fusefs", tree.join("usr/sbin").join(helper))?;
    }
    let unit = read(&root.join("deploy/package/server.service"))?;
    for (role, data) in SERVERS {
        let text = with_facts(&unit, &[("ROLE", (*role).to_owned()), ("DATA", (*data).to_owned())]);
        fs::write(tree.join(format!("usr/lib/systemd/system/fusefs-{role}.service")), text)?;
    }
    for (shell, file) in COMPLETIONS {
        let file = tree.join(file);
        file.parent().map(fs::create_dir_all).transpose()?;
        fs::write(file, output(Command::new(program).args(["completions", shell]))?)?;
    }
    output(Command::new(program).arg("man").arg(tree.join(MANUAL)))?;
    output(Command::new("gzip").arg("-9nr").arg(tree.join(MANUAL)))?;
    fs::copy(root.join("LICENSE"), tree.join(DOCUMENTS).join("copyright"))?;
    fs::copy(root.join("CHANGELOG.md"), tree.join(DOCUMENTS).join("CHANGELOG.md"))?;
    Ok(())
}

/// Packs the folder `name` in `out`.
fn archive(out: &Path, name: &str, epoch: &str) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--use-compress-program=gzip -n"]);
    tar.arg(format!("--mtime=@{epoch}")).arg("-cf").arg(out.join(format!("{name}.tar.gz"))).arg(name);
    output(tar.current_dir(out)).map(drop)
}

/// Makes a Debian package of a tree, which gets the package's control files.
fn debian(root: &Path, tree: &Path, facts: &[(&str, String)], package: &Path, epoch: &str) -> Result<()> {
    let own = tree.join("DEBIAN");
    output(Command::new("cp").arg("-R").arg(root.join("deploy/package/debian")).arg(&own))?;
    let control = own.join("control");
    fs::write(&control, with_facts(&read(&control)?, facts))?;
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX,a-s"]).arg(&own))?;
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.args(["--build", "--root-owner-group"]).arg(tree).arg(package);
    output(dpkg.env("SOURCE_DATE_EPOCH", epoch)).map(drop)
}

/// What the program is built from, as [`sbom::bill`] reads it.
fn libraries(root: &Path, triple: Option<&str>) -> Result<String> {
    let mut cargo = Command::new("cargo");
    cargo.args(["tree", "--locked", "--package", "fusefs-cli", "--edges", "normal", "--prefix", "depth"]);
    cargo.args(triple.map(|triple| format!("--target={triple}")));
    output(cargo.args(["--format", sbom::FORMAT]).current_dir(root))
}

/// The packages that a program needs, from what `objdump -p` says about it.
fn depends(dump: &str) -> Result<String> {
    if !dump.contains("NEEDED") {
        return Ok("passwd".into()); // a static program
    }
    let mut needed = dump.lines().filter_map(|line| line.trim().strip_prefix("NEEDED")).map(str::trim);
    if let Some(other) = needed.find(|name| !LIBRARIES.iter().any(|known| name.starts_with(known))) {
        bail!("the program needs {other}: name its package in xtask/src/dist");
    }
    let numbers = |text: &str| text.split('.').map(|n| n.parse().ok()).collect::<Option<Vec<u32>>>();
    let versions = dump.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_"));
    let newest = versions.filter_map(numbers).max().context("the program names no version of glibc")?;
    let newest = newest.iter().map(u32::to_string).collect::<Vec<_>>().join(".");
    Ok(format!("libc6 (>= {newest}), libgcc-s1, passwd"))
}

/// Size as Debian counts it: files in whole KiB, and 1 KiB for everything else.
fn kibibytes(path: &Path) -> io::Result<u64> {
    let found = fs::symlink_metadata(path)?;
    if !found.is_dir() {
        return Ok(found.len().div_ceil(1024).max(1));
    }
    fs::read_dir(path)?.try_fold(1, |sum, entry| Ok(sum + kibibytes(&entry?.path())?))
}

/// Replaces each `@NAME@` in a text.
fn with_facts(text: &str, facts: &[(&str, String)]) -> String {
    facts.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("@{name}@"), value))
}

fn version(root: &Path) -> Result<String> {
    let workspace: toml::Table = read(&root.join("Cargo.toml"))?.parse()?;
    let version = workspace["workspace"]["package"]["version"].as_str();
    Ok(version.context("Cargo.toml has no version")?.to_owned())
}

/// The time that all files have.
fn epoch(root: &Path) -> Result<String> {
    if let Ok(given) = env::var("SOURCE_DATE_EPOCH") {
        return Ok(given);
    }
    let said = output(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root));
    Ok(said.context("the time of the commit is not known: set SOURCE_DATE_EPOCH")?.trim().to_owned())
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| file.display().to_string())
}

/// What a program prints. Its messages go where ours go.
fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let ended = command.stderr(Stdio::inherit()).output();
    let ended = ended.with_context(|| format!("{name} cannot be started; is it installed?"))?;
    ensure!(ended.status.success(), "{name} has failed: {}", ended.status);
    Ok(String::from_utf8(ended.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUMP: &str = "\nDynamic Section:\n  NEEDED               libgcc_s.so.1\n  NEEDED               libc.so.6\n\
        Version References:\n  required from libc.so.6:\n    0x09691a75 0x00 03 GLIBC_2.2.5\n    \
        0x069691b4 0x00 04 GLIBC_2.34\n    0x06969198 0x00 05 GLIBC_2.9\n    0x0963cf85 0x00 06 GLIBC_PRIVATE\n";

    #[test]
    fn a_package_names_what_its_program_needs() {
        assert_eq!(depends(DUMP).unwrap(), "libc6 (>= 2.34), libgcc-s1, passwd");
        assert_eq!(depends("\nDynamic Section:\n  FLAGS_1              0x0000000008000001\n").unwrap(), "passwd");
        let refused = depends(&DUMP.replace("libgcc_s.so.1", "libssl.so.3")).unwrap_err().to_string();
        assert!(refused.contains("libssl.so.3"), "{refused}");
    }

    #[test]
    fn a_wrong_command_line_changes_nothing() {
        let read = |line: &str| DistArgs::read(Path::new("/src"), line.split_whitespace().map(str::to_owned));
        let args = read("--target-dir /t --binary /b/fusefs").unwrap();
        assert_eq!((args.target.as_path(), args.binary), (Path::new("/t"), Some("/b/fusefs".into())));
        assert_eq!(read("").unwrap().target, Path::new("/src/target"));
        let musl = format!("{}-unknown-linux-musl", env::consts::ARCH);
        assert_eq!(read(&format!("--target {musl}")).unwrap().triple, Some(musl));
        assert!(read("--target wasm32-wasip1").is_err());
        assert!(read("--binary").is_err() && read("--other x").is_err());
    }

    #[test]
    fn the_same_files_give_the_same_package_and_dpkg_reads_it() {
        let dir = env::temp_dir().join(format!("fusefs-dist-{}", std::process::id()));
        let facts = [
            ("VERSION", "1.2.3".to_owned()),
            ("ARCHITECTURE", "amd64".to_owned()),
            ("SIZE", "7".to_owned()),
            ("DEPENDS", depends(DUMP).unwrap()),
        ];
        let package = |name: &str, changed: &str| {
            let (tree, package) = (dir.join(name), dir.join(format!("{name}.deb")));
            fs::create_dir_all(&dir).unwrap();
            output(Command::new("cp").arg("-R").arg(crate::root().join("deploy/package/tree")).arg(&tree)).unwrap();
            output(Command::new("touch").args(["-d", changed]).arg(tree.join("etc/fusefs/master.toml"))).unwrap();
            debian(&crate::root(), &tree, &facts, &package, "1000000000").unwrap();
            package
        };
        let (one, other) = (package("one", "2020-01-01"), package("other", "2021-01-01"));
        assert!(fs::read(&one).unwrap() == fs::read(other).unwrap());
        let field = |name: &str| output(Command::new("dpkg-deb").arg("--field").arg(&one).arg(name)).unwrap();
        assert_eq!((field("Version").trim(), field("Installed-Size").trim()), ("1.2.3", "7"));
        let all = output(Command::new("dpkg-deb").arg("--field").arg(&one)).unwrap();
        assert!(!all.split_whitespace().any(|word| word.starts_with('@')), "a fact is missing: {all}");
        fs::remove_dir_all(dir).unwrap();
    }
}
