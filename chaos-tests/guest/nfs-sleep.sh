# An NFS mount whose server sleeps until its session has expired. Linux only.
. "$(dirname "$0")/lib.sh"
second=$work/second
mkdir "$second"
FUSEFS_LEASE_MS=8000 FUSEFS_SESSION_TTL_MS=15000 start_dev --nfs --processes
"$fusefs" mount --nfs dev "$second" >>"$log" 2>&1 &
server=$!
until_true grep -q " $second " /proc/mounts
sessions() { "$fusefs" session list --json | grep -o '"[0-9a-f]\{32\}"' | tr -d '"'; }
has_sessions() { [ "$(sessions | wc -l)" = "$1" ]; }

for round in 1 2; do
  step "sleep $round"
  echo before >"$second/$round"
  has_sessions 2
  kill -STOP "$(server_of "$server")"
  until_true has_sessions 1
  other=$(sessions)
  echo meanwhile >>"$point/$round"
  kill -CONT "$(server_of "$server")"
  step awake
  echo after >>"$second/$round"
  [ "$(xargs <"$point/$round")" = "before meanwhile after" ]
done

step a session that an operator has ended
"$fusefs" session end --force --yes "$(sessions | grep -v "$other")"
sleep 10
if cat "$second/1"; then fail "the mount is back"; fi
has_sessions 1
umount "$second"
wait "$server"
stop_dev
