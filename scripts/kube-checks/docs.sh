# Executes the commands of the pages in docs/kubernetes as they stand there, in the order at the end of this file, on one
# Kubernetes cluster, and removes everything at the end. The cluster needs DNS and a default StorageClass, as users have.
#
# Usage: scripts/kube docs [--keep]      --keep removes nothing
#
# Shell blocks run and YAML blocks are applied, each of them, and so are the commands in running text that `SPOKEN` lists. A
# block without a language is what the commands before it must have said. Names of images, of the store and of its keys are
# the cluster's own (`as_here`), and `before` and `after` do what a reader would do around a command. A block directly below
# the line `<!-- not run: REASON -->` is skipped.

repository=$PWD image=$FUSEFS_KUBE_IMAGE next=${FUSEFS_KUBE_IMAGE_NEXT:-$FUSEFS_KUBE_IMAGE-next} toolbox=$FUSEFS_KUBE_TOOLBOX
HELPERS=fusefs-docs                       # namespace of the S3 server
S3=http://s3.$HELPERS.svc.cluster.local:7070
BLOCK_SECONDS=900
# Commands in running text, by their beginnings. Each must be in a document.
SPOKEN=(
  'fusefs volume create home'
  'kubectl -n fusefs exec fusefs-master-0 -- fusefs status'
  'helm upgrade fusefs '
  'kubectl -n fusefs rollout status daemonset/fusefs-csi-node'
)
declare -A heard

default='{.items[*].metadata.annotations.storageclass\.kubernetes\.io/is-default-class}'
case "$("${FUSEFS_KUBECTL:-kubectl}" get storageclass -o jsonpath="$default")" in
  *true*) ;;
  *) die "the cluster has no default StorageClass, which install.md asks for";;
esac
dir=$(mktemp -d "${TMPDIR:-/tmp}/fusefs-kube-docs-XXXXXX")
mkdir "$dir/bin"; ln -s "$HELM" "$dir/bin/helm"; ln -s "$repository/deploy" "$dir/deploy"
printf '#!/bin/sh\nexec kubectl -n fusefs exec fusefs-master-0 -- fusefs "$@" --master 127.0.0.1:7000\n' >"$dir/bin/fusefs"
chmod +x "$dir/bin/fusefs"
[ -z "${FUSEFS_KUBECTL:-}" ] || ln -s "$FUSEFS_KUBECTL" "$dir/bin/kubectl"
export PATH="$dir/bin:$PATH"

# The driver is there until its last volume is gone, as uninstall.md says.
clean() {
  say "removing everything"
  kubectl delete deployment/writers pod/once pvc/shared pvc/home-jane pvc/home --ignore-not-found "$WAIT" || return 1
  kubectl delete pv/home-jane pv/home --ignore-not-found "$WAIT" || return 1
  while kubectl get pv -o custom-columns=DRIVER:.spec.csi.driver --no-headers | grep -qF csi.fusefs.io; do sleep 1; done
  helm uninstall fusefs -n fusefs --ignore-not-found --wait "$WAIT" || return 1
  kubectl delete storageclass/fusefs volumeattributesclass/three-replicas --ignore-not-found
  kubectl delete namespace fusefs fusefs-fuse "$HELPERS" --ignore-not-found "$WAIT"
}
end() {
  local status=$?
  if [ "$keep" = --keep ]; then say "left as it is; commands and values: $dir"; exit $status; fi
  export -f clean say; export HELPERS WAIT
  if ! timeout "$BLOCK_SECONDS" bash -c clean >"$dir/clean" 2>&1; then
    tail -n 20 "$dir/clean" >&2
    say "not everything could be removed: see docs/kubernetes/uninstall.md"; status=1
  fi
  rm -rf "$dir"
  exit $status
}
keep=${1:-}
trap end EXIT

apply() { # apply PLACE: objects from standard input, and waits until they are of use
  local one
  cat >"$dir/objects.yaml"
  run "$1" 'kubectl apply -f objects.yaml'
  for one in $(kubectl get -f "$dir/objects.yaml" -o name); do
    case "$one" in
      persistentvolumeclaim/*) run "$1" "kubectl wait $one --for=jsonpath='{.status.phase}'=Bound $WAIT";;
      deployment.apps/*) run "$1" "kubectl rollout status $one $WAIT";;
    esac
  done
}
once() { # once PLACE VOLUMES COMMAND: a pod with these volumes executes the command to its end; the first is at /data
  local volume
  volume=$(sed -n 's/^ *- *{\{0,1\}name: *\([a-z0-9-]*\).*/\1/p;T;q' <<<"$2")
  { cat <<END
apiVersion: v1
kind: Pod
metadata: {name: once}
spec:
  restartPolicy: Never
  containers:
    - name: once
      image: $toolbox
      command: [sh, -ec, '$3']
      volumeMounts: [{name: $volume, mountPath: /data}]
END
    sed 's/^/  /' <<<"$2"; } | apply "$1"
  run "$1" "kubectl wait pod/once --for=jsonpath='{.status.phase}'=Succeeded $WAIT || { kubectl describe pod once; exit 1; }
    kubectl delete pod once $WAIT"
}
claimed() { printf 'volumes:\n  - {name: data, persistentVolumeClaim: {claimName: %s}}\n' "$1"; }

run() { # run PLACE COMMANDS: in a shell of their own, in a directory with values.yaml and deploy/
  printf '%s\n' 'set -eo pipefail' "$2" >"$dir/commands"
  (cd "$dir" && timeout "$BLOCK_SECONDS" bash commands) >"$dir/said" 2>&1 </dev/null && return 0
  tail -n 40 "$dir/said" >&2
  die "$1 fails: $(head -n 3 <<<"$2")"
}

as_here() { # what users replace by their own
  sed -e "s#{repository: REGISTRY/fusefs, tag: \"[^\"]*\"}#{repository: ${image%:*}, tag: \"${image##*:}\"}#" \
    -e "s#https://s3.example.com#$S3#" -e 's#^stores:#tls: {insecureStores: true}\n&#' -e "s#image: busybox#image: $toolbox#"
}
images() { # images NAMESPACE SELECTOR: commands that list pods without the next image
  echo "kubectl -n $1 get pods -l $2 -o custom-columns=IMAGE:.spec.containers[0].image --no-headers | grep -vxF '$next'"
}
before() { # before COMMANDS
  case "$1" in
    'helm upgrade fusefs '*) sed -i "s#^image: .*#image: {repository: ${next%:*}, tag: \"${next##*:}\"}#" "$dir/values.yaml";;
    # Keepers come last: fuse pods follow by themselves before.
    *fusefs-keeper*) run 'fuse pods follow' "while $(images fusefs-fuse app.kubernetes.io/component=fuse-pod); do sleep 5; done";;
  esac
}
after() { # after COMMANDS
  case "$1" in
    'fusefs volume create home'*) # with the directory that the next block takes for granted
      apply 'the volume home' <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: home}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: ""
  claimRef: {namespace: default, name: home}
  csi: {driver: csi.fusefs.io, volumeHandle: home}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: home, namespace: default}
spec: {storageClassName: "", volumeName: home, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
END
      once 'the volume home' "$(claimed home)" 'mkdir -p /data/users/jane';;
    *fusefs-keeper*) run 'keepers with the new image' "! { $(images fusefs app.kubernetes.io/component=keeper); }";;
    'kubectl patch pvc shared '*three-replicas*) run 'the class of the claim' \
      "kubectl wait pvc/shared --for=jsonpath='{.status.currentVolumeAttributesClassName}'=three-replicas $WAIT";;
    'kubectl patch pvc shared '*) run 'the larger claim' "kubectl wait pvc/shared --for=jsonpath='{.status.capacity.storage}'=20Gi $WAIT";;
  esac
}

block() { # block PLACE KIND TEXT
  local place=$1 kind=$2 text begin=$SECONDS
  text=$(as_here <<<"$3")
  case "$kind:$text" in
    'sh:docker build '*) say "$place skipped: the image is $image"; return 0;;
    sh:*) before "$text"; run "$place" "$text"; after "$text";;
    'yaml:# values.yaml'*) printf '%s\n' "$text" >"$dir/values.yaml";;
    yaml:volumes:*) once "$place" "$text" 'echo hello >/data/a; [ "$(cat /data/a)" = hello ]';;
    yaml:apiVersion:*)
      # The parameters of a class cannot be changed, and the chart has made one of this name.
      if grep -q '^kind: StorageClass' <<<"$text"; then run "$place" 'kubectl delete storageclass fusefs'; fi
      apply "$place" <<<"$text"
      if grep -q 'claimRef: .*home-jane' <<<"$text"; then once "$place" "$(claimed home-jane)" 'echo hello >/data/a'; fi;;
    yaml:*) die "$place: these are neither objects nor volumes of a pod; scripts/kube-checks/docs.sh has to know what to do";;
    :*) grep -qxF -- "$text" "$dir/said" || { cat "$dir/said" >&2; die "$place: the command before says something else"; };;
    *) return 0;; # policies and Dockerfiles are not for this cluster
  esac
  say "$place: $((SECONDS - begin)) s"
}

CODE='`([^`]+)`(.*)$' FENCE='^( *)```([a-z]*)$' NOT_RUN='^ *<!-- not run: (.+) -->$'
spoken() { # spoken PLACE LINE: the commands in a line of text
  local rest=$2 code start
  while [[ "$rest" =~ $CODE ]]; do
    code=${BASH_REMATCH[1]} rest=${BASH_REMATCH[2]}
    for start in "${SPOKEN[@]}"; do
      [[ "$code" == "$start"* ]] || continue
      heard[$start]=1
      before "$code"; run "$1" "$code"; after "$code"
      say "$1: $code"
    done
  done
}

document() { # document FILE
  local lines line number=0 begin=0 kind='' text='' indent='' previous='' reason=''
  mapfile -t lines <"$1"
  for line in "${lines[@]}"; do
    number=$((number + 1))
    if [ "$begin" != 0 ]; then
      if [ "$line" != "$indent"'```' ]; then text+="${line#"$indent"}"$'\n'
      elif [ -n "$reason" ]; then say "$1:$begin skipped: $reason"; begin=0
      else block "$1:$begin" "$kind" "${text%$'\n'}"; begin=0; fi
    elif [[ "$line" =~ $FENCE ]]; then indent=${BASH_REMATCH[1]} kind=${BASH_REMATCH[2]} begin=$number text='' reason=''
      if [[ "$previous" =~ $NOT_RUN ]]; then reason=${BASH_REMATCH[1]}; fi
    else spoken "$1:$number" "$line"; fi
    previous=$line
  done
}

s3_objects | apply 'the S3 server'
run 'the S3 server' "kubectl -n $HELPERS wait pod/s3 --for=condition=Ready $WAIT"
for file in install volumes operations upgrading scaling security nodes faults uninstall; do document "docs/kubernetes/$file.md"; done
for start in "${SPOKEN[@]}"; do
  [ -n "${heard[$start]:-}" ] || die "no document says \`$start\` any more: change SPOKEN in scripts/kube-checks/docs.sh"
done
say "documents of Kubernetes: clean"
