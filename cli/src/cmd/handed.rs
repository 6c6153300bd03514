//! What the node plugin hands to a mount whose client has no files: the proof for the masters, and, if the cluster
//! speaks TLS, in the lines below it the certificates of the authorities.

use bytes::Bytes;
use fusefs_types::{auth::CredentialSource, limits::DISK_CACHE_BYTES_MIN};
use fusefs_wire::Networking;
use std::{
    os::fd::{IntoRawFd, OwnedFd},
    path::{Path, PathBuf},
};

/// Where the disk cache of a fuse pod is mounted, under its size as name. The size is no argument of the pod: its
/// program may be exchanged for an earlier one, which would refuse that.
pub const CACHES: &str = "/cache";

/// Both as one secret.
#[cfg(feature = "csi")]
pub fn pack(proof: &[u8], authorities: Option<&[u8]>) -> Vec<u8> {
    authorities.map_or_else(|| proof.to_vec(), |pem| [proof, b"\n", pem].concat())
}

/// The proof, and the certificates.
pub fn unpack(handed: &[u8]) -> (&[u8], Option<&[u8]>) {
    let end = handed.iter().position(|byte| *byte == b'\n');
    end.map_or((handed, None), |end| (&handed[..end], Some(&handed[end + 1..])))
}

/// What the client makes of it. The plugin replaces both while the mount lives.
pub fn sources(given: CredentialSource) -> (CredentialSource, Networking) {
    let proof = given.clone();
    let authorities = move || unpack(&given.present()).1.map(<[u8]>::to_vec);
    let proof = CredentialSource::new(move |_| Bytes::copy_from_slice(unpack(&proof.present()).0));
    (proof.clone(), Networking::trusting(proof, authorities))
}

/// Directory and size of the disk cache that the controller gave a fuse pod, if it did.
pub fn disk_cache(caches: &Path) -> Option<(PathBuf, u64)> {
    let mut found = std::fs::read_dir(caches).ok()?.flatten();
    found.find_map(|cache| {
        let bytes = cache.file_name().to_str()?.parse::<u64>().ok()?;
        (bytes >= DISK_CACHE_BYTES_MIN).then(|| (cache.path(), bytes)) // outside of pods the directory is not ours
    })
}

/// A path to a directory of the node, which a pod cannot see. The descriptor stays open until the process ends.
pub fn path_of(dir: OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", dir.into_raw_fd()).into()
}

#[cfg(all(test, feature = "csi"))]
mod tests {
    use super::*;

    #[test]
    fn a_fuse_pod_finds_its_disk_cache() {
        let caches = tempfile::tempdir().unwrap();
        assert_eq!((disk_cache(caches.path()), disk_cache(&caches.path().join("none"))), (None, None));
        std::fs::create_dir(caches.path().join("2026")).unwrap();
        assert_eq!(disk_cache(caches.path()), None, "it is of others");
        std::fs::create_dir(caches.path().join("10737418240")).unwrap();
        assert_eq!(disk_cache(caches.path()), Some((caches.path().join("10737418240"), 10 << 30)));
    }

    #[test]
    fn a_client_without_files_gets_its_proof_and_whom_to_trust() {
        assert_eq!(unpack(&pack(b"token", None)), (&b"token"[..], None));
        assert_eq!(unpack(&pack(b"token", Some(b"a\nb\n"))), (&b"token"[..], Some(&b"a\nb\n"[..])));
        let (proof, _) = sources(Bytes::from(pack(b"token", Some(b"a\nb\n"))).into());
        assert_eq!(proof.present(), "token");
    }
}
