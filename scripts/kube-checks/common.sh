# What the checks of scripts/kube share. Sourced after lib.sh, not run.
need_variables() { # need_variables NAME...
  local name
  for name in "$@"; do [ -n "${!name:-}" ] || die "$name is not set; see scripts/kube --help, and --help of the check"; done
}
need_variables KUBECONFIG FUSEFS_KUBE_IMAGE FUSEFS_KUBE_TOOLBOX FUSEFS_KUBE_S3_IMAGE
if [ -n "${FUSEFS_HELM:-}" ]; then HELM=$FUSEFS_HELM; else need_helm; fi
WAIT=--timeout=5m HELPERS=fusefs-check

fusefs() { kubectl -n fusefs exec fusefs-master-0 -- fusefs "$@" --master 127.0.0.1:7000; }
eventually() { # eventually COMMAND...
  local end=$((SECONDS + 300))
  until "$@"; do [ "$SECONDS" -lt "$end" ] || die "not true within 5 minutes: $*"; sleep 2; done
}
lists_nothing() { [ "$(fusefs "$1" list --json | tr -d ' \n')" = '[]' ]; } # lists_nothing volume|backup
has_no_attachments() { ! kubectl get volumeattachments -o yaml | grep -qF csi.fusefs.io; }

s3_objects() {
  cat <<END
{apiVersion: v1, kind: Namespace, metadata: {name: $HELPERS}}
---
{apiVersion: v1, kind: Service, metadata: {name: s3, namespace: $HELPERS}, spec: {selector: {app: s3}, ports: [{port: 7070}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: s3, namespace: $HELPERS, labels: {app: s3}}
spec:
  volumes: [{name: data, emptyDir: {}}]
  initContainers:
    - {name: bucket, image: "$FUSEFS_KUBE_TOOLBOX", command: [mkdir, -p, /data/my-bucket], volumeMounts: [{name: data, mountPath: /data}]}
  containers:
    - name: s3
      image: $FUSEFS_KUBE_S3_IMAGE
      args: [--port, ":7070", posix, /data]
      env: [{name: ROOT_ACCESS_KEY, value: KEY}, {name: ROOT_SECRET_KEY, value: SECRET}, {name: VGW_KEEP_ALIVE, value: "true"}]
      volumeMounts: [{name: data, mountPath: /data}]
END
}
start_s3() {
  s3_objects | kubectl create -f -
  kubectl -n $HELPERS wait pod/s3 --for=condition=Ready $WAIT
  URL=http://$(kubectl -n $HELPERS get service s3 -o jsonpath='{.spec.clusterIP}'):7070/my-bucket/fusefs
}

chart() { # chart install|upgrade [HELM OPTION...]
  "$HELM" "$1" fusefs "${CHART:-deploy/helm/fusefs}" -n fusefs ${FUSEFS_KUBE_VALUES:+-f "$FUSEFS_KUBE_VALUES"} "${@:2}" -f - >/dev/null <<END
image: {repository: ${FUSEFS_KUBE_IMAGE%:*}, tag: "${FUSEFS_KUBE_IMAGE##*:}"}
tls: {${TLS-insecureStores: true}}
storageClasses: [{name: fusefs, parameters: {owner: "65532:65532", purge: "${PURGE:-false}"}}]
stores: [{name: main, url: "$URL", region: us-east-1, existingSecret: s3-main${KEYS:+, compress: zstd, keySecrets: [$KEYS]}}]
END
  local part
  for part in statefulset/fusefs-master statefulset/fusefs-metanode deployment/fusefs-csi-controller; do
    kubectl -n fusefs rollout status $part $WAIT | tail -n 1
  done
}
# With KEYS, the store is compressed, and encrypted with the files of these names in KEY_DIR.
key_secret() { kubectl -n fusefs create secret generic "$1" --from-file=key="$KEY_DIR/$1"; }
install() { # install [HELM OPTION...]
  kubectl create namespace fusefs
  kubectl -n fusefs create secret generic s3-main --from-literal=access_key=KEY --from-literal=secret_key=SECRET
  [ -z "${KEYS:-}" ] || key_secret "$KEYS"
  chart install "$@"
}

claim() { # claim NAME [DATASOURCE]
  kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: fusefs, accessModes: [ReadWriteMany], resources: {requests: {storage: ${CLAIM_SIZE:-2Gi}}}${2:+, dataSource: $2}}
END
}

idle_pod() { # idle_pod NAME CLAIM [NODE]: a toolbox with the claim at /data
  kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: "${3:-}"
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: $2}}, {name: tmp, emptyDir: {}}]
  containers:
    - name: main
      image: $FUSEFS_KUBE_TOOLBOX
      command: [sleep, 1d]
      volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
END
  kubectl wait "pod/$1" --for=condition=Ready $WAIT
}
