//! `cargo xtask image` makes the container image without a daemon: a Debian from `mmdebstrap`, prepared as in the
//! Dockerfile. The archive has an OCI layout and Docker's manifest, for `ctr images import`, skopeo and `docker load`.

use super::{DOCUMENTS, checksums, epoch, notices, output, sums::sha256, version};
use crate::USAGE;
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The default of the chart.
const REPOSITORY: &str = "ghcr.io/fusefs/fusefs";
const DEBIAN: &str = "trixie";
const PROGRAM: &str = "/usr/local/bin/fusefs";
const BLOBS: &str = "blobs/sha256";

/// Adds `fusefs-VERSION-image-ARCHITECTURE.tar` to a directory.
pub fn make(root: &Path, mut words: impl Iterator<Item = String>) -> Result<()> {
    let (mut out, mut program, mut names) = (root.join("target/dist"), root.join("target/dist/fusefs"), Vec::new());
    while let Some(flag) = words.next() {
        match (flag.as_str(), words.next()) {
            ("--out", Some(dir)) => out = std::path::absolute(dir)?,
            ("--binary", Some(file)) => program = std::path::absolute(file)?,
            ("--name", Some(name)) => names.push(reference(&name)?),
            _ => bail!(USAGE),
        }
    }
    ensure!(program.is_file(), "{} is missing; run `cargo xtask dist`, or give --binary", program.display());
    let (version, epoch) = (version(root)?, epoch(root)?);
    names.extend(names.is_empty().then(|| format!("{REPOSITORY}:{version}")));
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let work = tempfile::tempdir()?;
    let layer = root_file_system(root, &program, work.path(), &epoch)?;
    layout(work.path(), &layer, &architecture, &names)?;
    fs::create_dir_all(&out)?;
    let archive = out.join(format!("fusefs-{version}-image-{architecture}.tar"));
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", &format!("--mtime=@{epoch}"), "-cf"]);
    output(tar.arg(&archive).args(["oci-layout", "index.json", "manifest.json", "blobs"]).current_dir(&work))?;
    println!("{}: {}", archive.display(), names.join(" "));
    checksums(&out).map(drop)
}

/// The full form of a name, under which kubelet asks for the image.
fn reference(name: &str) -> Result<String> {
    let is_part =
        |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-:".contains(&b));
    let parts = name.rsplit_once(':').filter(|(repository, tag)| repository.split('/').all(is_part) && is_part(tag));
    Ok(match parts.with_context(|| format!("`{name}` is not REPOSITORY:TAG"))?.0.split_once('/') {
        None => format!("docker.io/library/{name}"),
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => name.to_owned(),
        Some(_) => format!("docker.io/{name}"),
    })
}

/// Fails if the program does not run there, as with a newer glibc on the build machine.
fn root_file_system(root: &Path, program: &Path, work: &Path, epoch: &str) -> Result<PathBuf> {
    // Hooks name these by relative paths, which need no quoting.
    fs::copy(program, work.join("fusefs"))?;
    fs::copy(root.join("deploy/image/prepare"), work.join("prepare"))?;
    fs::copy(root.join("LICENSE"), work.join("copyright"))?;
    fs::write(work.join(notices::FILE), notices::text(root, None)?)?;
    let hooks = [
        format!(r#"install -D -m 644 -t "$1/{DOCUMENTS}" copyright {}"#, notices::FILE),
        format!("upload fusefs {PROGRAM}"),
        "upload prepare /prepare".into(),
        format!(r#"chroot "$1" sh -ec 'sh -e /prepare; chmod 755 {PROGRAM}; {PROGRAM} --version'"#),
        r#"cd "$1" && rm -f prepare etc/hostname etc/resolv.conf"#.into(),
    ];
    let unused = ["man", "info", "locale"].map(|dir| format!("--dpkgopt=path-exclude=/usr/share/{dir}/*"));
    let mut bootstrap = Command::new("mmdebstrap");
    bootstrap.args(["--variant=minbase", "--include=ca-certificates,passwd", "--skip=output/dev"]).args(unused);
    bootstrap.args(hooks.map(|hook| format!("--customize-hook={hook}"))).args([DEBIAN, "layer.tar"]);
    bootstrap.args(std::env::var_os("FUSEFS_DEBIAN_MIRROR"));
    output(bootstrap.env("SOURCE_DATE_EPOCH", epoch).current_dir(work))?;
    Ok(work.join("layer.tar"))
}

/// Writes the image with this one layer into `dir`.
fn layout(dir: &Path, layer: &Path, architecture: &str, names: &[String]) -> Result<()> {
    fs::create_dir_all(dir.join(BLOBS))?;
    let blob = |file: &Path, kind: &str| -> Result<(Value, String)> {
        let (digest, size, kind) = (sha256(file)?, file.metadata()?.len(), format!("application/vnd.oci.image.{kind}"));
        let path = format!("{BLOBS}/{digest}");
        fs::rename(file, dir.join(&path))?;
        Ok((json!({"mediaType": kind, "digest": format!("sha256:{digest}"), "size": size}), path))
    };
    let save = |name: &str, value: Value| fs::write(dir.join(name), value.to_string()).map(|()| dir.join(name));
    let config = json!({
        "architecture": architecture, "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sha256(layer)?)]},
        "config": {
            "User": "65532:65532", "Entrypoint": [PROGRAM], "Cmd": ["--help"],
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        },
    });
    output(Command::new("gzip").arg("-n").arg(layer))?;
    let (layer, layer_path) = blob(&layer.with_added_extension("gz"), "layer.v1.tar+gzip")?;
    let (config, config_path) = blob(&save("config", config)?, "config.v1+json")?;
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": [layer]});
    let (manifest, _) = blob(&save("manifest", manifest)?, "manifest.v1+json")?;
    let named = |name: &String| {
        let mut entry = manifest.clone();
        entry["annotations"] = json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name});
        entry
    };
    save("index.json", json!({"schemaVersion": 2, "manifests": names.iter().map(named).collect::<Vec<_>>()}))?;
    save("manifest.json", json!([{"Config": config_path, "RepoTags": names, "Layers": [layer_path]}]))?;
    save("oci-layout", json!({"imageLayoutVersion": "1.0.0"}))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_its_registry_and_needs_a_tag() {
        let full = ["a:1", "me/a:1", "host:5000/a:1"].map(|name| reference(name).unwrap());
        assert_eq!(full, ["docker.io/library/a:1", "docker.io/me/a:1", "host:5000/a:1"]);
        assert!(["a", "a:", ":1", "host:5000/a", "a b:1"].into_iter().all(|name| reference(name).is_err()));
    }

    #[test]
    fn the_dockerfile_and_the_chart_mean_the_same_image() {
        let text = |file: &str| fs::read_to_string(crate::root().join(file)).unwrap();
        assert!(text("Dockerfile").contains(&format!("ARG DEBIAN={DEBIAN}\n")));
        assert!(text("deploy/helm/fusefs/values.yaml").contains(&format!("repository: {REPOSITORY}\n")));
    }
}
