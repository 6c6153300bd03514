//! Names of fuse pods, and what marks a pod as one.

use crate::valid::base32;
use sha2::{Digest, Sha256};

/// Start of a fuse pod's name.
const PREFIX: &str = "fusefs-";
/// Digits after it: 130 bits.
const DIGITS: usize = 26;
/// Longest value of a label.
const LABEL_BYTES_MAX: usize = 63;

/// Label and value that every fuse pod has.
pub const LABEL_COMPONENT: (&str, &str) = ("app.kubernetes.io/component", "fuse-pod");
/// The other label of every fuse pod: the program that makes it.
pub const LABEL_MANAGER: (&str, &str) = ("app.kubernetes.io/managed-by", crate::DRIVER_NAME);
/// Annotation: id of the volume. Label: its name, without the directory; ids are no label values.
pub const VOLUME: &str = "fusefs.io/volume";
/// Annotation: number of the volume, which is never used twice.
pub const VOLUME_NUMBER: &str = "fusefs.io/volume-number";
/// Annotation and label: node.
pub const NODE: &str = "fusefs.io/node";
/// Label: claim that the volume was made for.
pub const CLAIM: &str = "fusefs.io/claim";
/// Label: namespace of that claim.
pub const CLAIM_NAMESPACE: &str = "fusefs.io/namespace";
/// Annotation: generation of the controller that gave the pod its image.
pub const GENERATION: &str = "fusefs.io/generation";
/// Annotations for the cluster autoscaler: the pod holds up no removal of its node, and is not evicted before it.
/// Otherwise the pods that use the volume would wait for a new fuse pod in the middle of their own end.
pub const AUTOSCALER: [(&str, &str); 2] = [
    ("cluster-autoscaler.kubernetes.io/daemonset-pod", "true"),
    ("cluster-autoscaler.kubernetes.io/enable-ds-eviction", "false"),
];
/// Annotation of a pod whose image was changed: how often its container had been started before.
pub const RESTARTS: &str = "fusefs.io/restarts-before-update";

/// Name of the pod that serves `volume` (an id) on `node`. Detaching and attaching do not change it. So a deleted pod
/// comes back under its name, and two controllers cannot make two pods.
pub fn pod_name(node: &str, volume: &str) -> String {
    let mut hash = Sha256::new();
    hash.update(node.as_bytes());
    hash.update([0]);
    hash.update(volume.as_bytes());
    format!("{PREFIX}{}", base32(&hash.finalize(), DIGITS))
}

/// Whether Kubernetes takes `text` as the value of a label. Names of nodes and claims may be longer. Such a node's name
/// appears only in the fuse pod's annotation.
pub fn is_label_value(text: &str) -> bool {
    let ends = |c: Option<&u8>| c.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    let plain = |c: &u8| c.is_ascii_alphanumeric() || b"-_.".contains(c);
    bytes.len() <= LABEL_BYTES_MAX && ends(bytes.first()) && ends(bytes.last()) && bytes.iter().all(plain)
}

/// Selector of the labels that every fuse pod has.
pub fn selector() -> String {
    [LABEL_COMPONENT, LABEL_MANAGER].map(|(key, value)| format!("{key}={value}")).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_separate_node_and_volume() {
        let name = pod_name("node-1", "pvc-1");
        assert_eq!(name, "fusefs-5i3bwaigo4jgr5hczrnzrpp26r");
        assert_eq!(name.len(), PREFIX.len() + DIGITS);
        assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-'));
        assert_ne!(pod_name("a", "bc"), pod_name("ab", "c"));
        assert_ne!(pod_name("a", "b"), pod_name("b", "a"));
        assert_eq!(pod_name(&"n".repeat(256), &"v/".repeat(60)).len(), name.len());
    }

    #[test]
    fn label_values() {
        for good in ["a", "node-1.example.org", "A_b", &"x".repeat(63)] {
            assert!(is_label_value(good), "{good}");
        }
        for bad in ["", "-a", "a-", "a/b", "a b", "é", &"x".repeat(64)] {
            assert!(!is_label_value(bad), "{bad:?}");
        }
    }
}
