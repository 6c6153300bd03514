# Deletes a claim and gets it back as docs/backup/undelete.md says, on a cluster without fusefs. Leaves the release installed.
#
# Usage: scripts/kube undelete

on_claim() { # on_claim COMMAND
  kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: once}
spec:
  restartPolicy: Never
  volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}]
  containers: [{name: main, image: "$FUSEFS_KUBE_TOOLBOX", command: [sh, -ec, "cd /data; $1"], volumeMounts: [{name: data, mountPath: /data}]}]
END
  kubectl wait pod/once --for=jsonpath='{.status.phase}'=Succeeded $WAIT
  kubectl delete pod once $WAIT
}
block() { sed -n '/^## A deleted claim/,/^## /p' docs/backup/undelete.md | sed -n "/^\`\`\`$1/,/^\`\`\`\$/p" | grep -v '^```'; }
is_gone() { lists_nothing volume && [ -z "$(kubectl get pv "$volume" --ignore-not-found)" ]; }

start_s3
install
claim shared
on_claim 'head -c 3000000 /dev/urandom >large; sha256sum large >sum'
volume=$(kubectl get pvc shared -o jsonpath='{.spec.volumeName}')
kubectl delete pvc shared $WAIT
eventually is_gone
bash -ec "$(block sh)" | grep -F "$volume"
block yaml | sed "s/VOLUME/$volume/" | kubectl apply -f -
claim shared
on_claim 'sha256sum -c sum'
kubectl delete pvc shared $WAIT
eventually is_gone
say "the deleted claim came back"
