//! Pods: each is a mount namespace that has, of the node's mounts, only the pod's own volume.

use super::namespace::Namespace;
use crate::stack::eventually;
use anyhow::{Context, Result, ensure};
use std::{
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// How long a small file may take to be written.
const WRITTEN: Duration = Duration::from_secs(20);

/// How the volume gets into the pod's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodView {
    /// The target itself, mountPropagation None: the pod does not see later mounts of the node.
    Private,
    /// The target itself, mountPropagation HostToContainer.
    Slave,
    /// The directory that holds the target, HostToContainer.
    Parent,
}

/// A pod's namespace.
pub struct Pod {
    /// Its mounts.
    pub namespace: Namespace,
    /// Where it has its volume.
    pub data: PathBuf,
}

impl Pod {
    /// Binds the volume at `target` to `data` (an existing directory outside of `kubelet`), and unmounts all else that
    /// is below kubelet's directory.
    pub fn start(node: &Namespace, kubelet: &Path, target: &Path, data: &Path, view: PodView) -> Result<Pod> {
        let (from, inside) = match view {
            PodView::Private | PodView::Slave => (target, PathBuf::new()),
            PodView::Parent => {
                (target.parent().context("a target has a parent")?, target.file_name().unwrap_or_default().into())
            }
        };
        let script = format!(
            "mount --rbind '{}' '{}' && umount --lazy --recursive '{}'",
            from.display(),
            data.display(),
            kubelet.display()
        );
        let propagation = if view == PodView::Private { "private" } else { "slave" };
        let namespace = Namespace::new(Some(node), propagation, &script)?;
        let data = if inside.as_os_str().is_empty() { data.to_owned() } else { data.join(inside) };
        Ok(Pod { namespace, data })
    }

    /// Words that make the command after them run in the pod.
    pub fn enter(&self) -> Vec<String> {
        self.namespace.enter()
    }

    /// Writes a new file, syncs it and reads it back; Err says what went wrong. A call that hangs is killed after 20 s.
    pub fn writes(&self, name: &str, text: &str) -> Result<(), String> {
        let file = self.data.join(name);
        let script = "set -e; printf %s \"$2\" >\"$1\"; sync \"$1\"; cat \"$1\"";
        let file = file.display().to_string();
        match self.namespace.run(&["timeout", "-s", "KILL", "20", "sh", "-c", script, "sh", &file, text]) {
            Ok((true, said)) if said == text => Ok(()),
            Ok((_, said)) => Err(said),
            Err(e) => Err(e.to_string()),
        }
    }

    /// Writes a new file and keeps it open, so that the acknowledged data is in the journal only. The writer closes no
    /// descriptor of it, not even a duplicate, because each close is a flush.
    pub fn leaves_open(&self, name: &str, text: &str) -> Result<OpenFile> {
        let file = self.data.join(name).display().to_string();
        let words = self.enter();
        let mut child = Command::new(&words[0])
            .args(&words[1..])
            .args(["sh", "-c", "exec cat >\"$1\"", "sh", &file])
            .stdin(Stdio::piped())
            .spawn()?;
        child.stdin.as_mut().context("no pipe")?.write_all(text.as_bytes())?;
        let open = OpenFile(child);
        eventually(WRITTEN, || {
            let (_, said) = self.namespace.run(&["stat", "-c", "%s", &file])?;
            ensure!(said == text.len().to_string(), "{file} has {said} bytes");
            Ok(true)
        })?;
        let (synced, said) = self.namespace.run(&["sync", &self.data.display().to_string()])?;
        ensure!(synced, "the volume does not have the name of {file}: {said}");
        Ok(open)
    }

    /// Opens and reads a file. A call that hangs is killed after 20 s.
    pub fn reads(&self, name: &str) -> Result<String, String> {
        let file = self.data.join(name).display().to_string();
        match self.namespace.run(&["timeout", "-s", "KILL", "20", "cat", &file]) {
            Ok((true, said)) => Ok(said),
            Ok((false, said)) => Err(said),
            Err(e) => Err(e.to_string()),
        }
    }
}

/// A process of a pod that has a file open and does nothing.
pub struct OpenFile(Child);

impl Drop for OpenFile {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}
