# FUSEFS_KUBE_VALUES for a cluster that reaches no registry, and has only the sidecar images of the last release.
csi:
  sidecars:
    provisioner: {image: {tag: v6.3.0}}
    resizer: {image: {tag: v2.2.0}}
