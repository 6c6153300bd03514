//! Processes of the CSI driver on a node of Kubernetes, as far as their sockets show them.

use super::finding::Finding;
use fusefs_csi_driver::{DRIVER_NAME, runtime::pod::NodeKeeper};
use std::{
    io::{self, ErrorKind},
    os::unix::net::UnixStream,
    path::Path,
};

const PLUGIN: &str = "node-plugin";
const KEEPER: &str = "node-keeper";
/// The node plugin's socket, as its own pod sees it.
const PLUGIN_IN_POD: &str = "/csi/csi.sock";
/// kubelet's directory, unless the cluster has another one.
const KUBELET: &str = "/var/lib/kubelet";
/// The node keeper's socket in the plugin's state directory.
const KEEPER_SOCKET: &str = "keeper/keeper.sock";

/// `state`: the node plugin's state directory. Returns within some seconds, unless a process is stopped.
pub fn checks(state: &Path) -> Vec<Finding> {
    let on_node = format!("{KUBELET}/plugins/{DRIVER_NAME}/csi.sock");
    let socket = [PLUGIN_IN_POD, &on_node].into_iter().find(|path| Path::new(path).exists());
    let mut found = vec![plugin(socket.map(|path| (path, UnixStream::connect(path).map(drop))))];
    let socket = state.join(KEEPER_SOCKET);
    // Without the directory, the cluster has no keepers.
    if socket.parent().is_some_and(Path::is_dir) {
        found.push(keeper(&socket, NodeKeeper::new(Some(&socket)).keys().map(|keys| keys.len())));
    }
    found
}

fn plugin(socket: Option<(&str, io::Result<()>)>) -> Finding {
    let remedy = "is its pod running? kubectl -n fusefs get pods -l app.kubernetes.io/component=csi-node -o wide";
    match socket {
        Some((path, Ok(()))) => Finding::ok(PLUGIN, "", format!("it listens at {path}")),
        Some((path, Err(e))) if e.kind() == ErrorKind::PermissionDenied => {
            Finding::warn(PLUGIN, "", format!("{path} is closed to this user"), "look as root")
        }
        Some((path, Err(e))) => Finding::fail(PLUGIN, "", format!("it does not listen at {path}: {e}"), remedy),
        None => Finding::warn(PLUGIN, "", "its socket is not to be seen from here", remedy),
    }
}

/// `held`: of how many mounts it has copies.
fn keeper(socket: &Path, held: io::Result<usize>) -> Finding {
    match held {
        Ok(mounts) => Finding::ok(KEEPER, "", format!("it has copies of {mounts} mounts")),
        Err(e) => {
            let text =
                format!("it does not answer at {}: {e}; mounts continue with less crash protection", socket.display());
            Finding::warn(KEEPER, "", text, "is the pod of fusefs-keeper on this node running?")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::doctor::finding::Verdict;

    #[test]
    fn a_plugin_that_does_not_listen_fails_and_a_keeper_only_warns() {
        let dir = tempfile::tempdir().unwrap();
        let refused = || Err(ErrorKind::ConnectionRefused.into());
        assert_eq!(plugin(Some(("/csi/csi.sock", Ok(())))).verdict, Verdict::Ok);
        assert_eq!(plugin(Some(("/csi/csi.sock", refused()))).verdict, Verdict::Fail);
        assert_eq!(plugin(None).verdict, Verdict::Warn);
        assert_eq!(keeper(dir.path(), Ok(3)).verdict, Verdict::Ok);
        assert_eq!(checks(dir.path()).len(), 1, "there is no keeper");
        std::fs::create_dir(dir.path().join("keeper")).unwrap();
        assert_eq!(checks(dir.path())[1].verdict, Verdict::Warn, "it does not run");
    }
}
