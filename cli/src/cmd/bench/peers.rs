//! The file of `--peers`: other file systems that are measured in the same run.

use crate::{misuse::Misuse, resolve::in_line};
use anyhow::{Context, Result, bail};
use fusefs_bench::Peer;
use std::{fs, os::unix::fs::MetadataExt, path::Path};

/// Names that the table has without the file.
const OWN: [&str; 3] = ["fusefs", "local", "floor"];

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct PeersFile {
    peer: Vec<Peer>,
}

/// Reads the file. Each of the file systems must be mounted.
pub fn read(path: &Path) -> Result<Vec<Peer>> {
    let text =
        fusefs_wire::read_config_text(path).with_context(|| format!("reading the peers in {}", path.display()))?;
    let peers = parse(&text).map_err(|e| Misuse::error(format!("the peers in {}, {e}", path.display())))?;
    for peer in &peers {
        let at = peer.mountpoint.display();
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev());
        let own = device(&peer.mountpoint).with_context(|| format!("peer {}: {at}", peer.name))?;
        // Else the disk below would be measured under its name.
        if device(&peer.mountpoint.join("..")).is_ok_and(|above| above == own) {
            bail!("peer {}: nothing is mounted at {at}", peer.name);
        }
    }
    Ok(peers)
}

fn parse(text: &str) -> Result<Vec<Peer>, String> {
    let PeersFile { peer: peers } = toml::from_str(text).map_err(|e| in_line(text, &e))?;
    for (n, Peer { name, .. }) in peers.iter().enumerate() {
        if name.is_empty() || OWN.contains(&name.as_str()) || peers[..n].iter().any(|other| other.name == *name) {
            return Err(format!("peer `{name}` needs another name"));
        }
    }
    Ok(peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_names_peers_in_their_order() {
        let text = "[[peer]]\nname = \"moosefs\"\nmountpoint = \"/mnt/m\"\nprocesses = [\"mfs*\"]\n\n\
            [[peer]]\nname = \"bare\"\nmountpoint = \"/mnt/b\"\n";
        let peer = |name: &str, at: &str, processes: &[&str]| {
            let processes = processes.iter().map(|text| (*text).to_owned()).collect();
            Peer { name: name.into(), mountpoint: at.into(), processes }
        };
        assert_eq!(parse(text).unwrap(), [peer("moosefs", "/mnt/m", &["mfs*"]), peer("bare", "/mnt/b", &[])]);
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line() {
        let refused = |more: &str| parse(&format!("[[peer]]\nname = \"a\"\nmountpoint = \"/a\"\n{more}")).unwrap_err();
        let unknown = refused("process = \"x\"\n");
        assert!(unknown.starts_with("line ") && unknown.contains("unknown field `process`"), "{unknown}");
        assert!(refused("name = = 1\n").starts_with("line 4: "));
        for name in ["a", "", "local"] {
            let taken = refused(&format!("[[peer]]\nname = \"{name}\"\nmountpoint = \"/b\"\n"));
            assert_eq!(taken, format!("peer `{name}` needs another name"));
        }
        assert!(parse("").unwrap_err().contains("missing field `peer`"));
    }

    #[test]
    fn a_directory_where_nothing_is_mounted_is_no_peer() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("peers.toml");
        let read_with = |at: &Path| {
            fs::write(&file, format!("[[peer]]\nname = \"a\"\nmountpoint = \"{}\"\n", at.display())).unwrap();
            read(&file).map_err(|e| format!("{e:#}"))
        };
        assert_eq!(read_with(Path::new("/proc")).unwrap().len(), 1);
        assert!(read_with(dir.path()).unwrap_err().starts_with("peer a: nothing is mounted at /"));
        assert!(read_with(&dir.path().join("none")).unwrap_err().contains("No such file"));
    }
}
