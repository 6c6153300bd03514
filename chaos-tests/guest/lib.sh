# Shared by the scripts that tests run in a guest, and the workflow on a Mac. Their arguments: PROGRAM DIRECTORY.
set -euo pipefail
fusefs=$1 work=$2
point=$work/mount log=$work/log
trap 'status=$?; [ $status = 0 ] || { echo "failed at: $BASH_COMMAND"; tail -n 30 "$log"; }' EXIT
uname -sr

step() { echo "${SECONDS} s: $*"; }
fail() { echo "error: $*"; exit 1; }
# until_true COMMAND ...: for at most two minutes
until_true() {
  local end=$((SECONDS + 120))
  until "$@"; do
    [ "$SECONDS" -lt "$end" ] || fail "never: $*"
    sleep 0.2
  done
}
is_ready() { kill -0 "$dev" || fail "fusefs dev has ended"; grep -q 'Ctrl-C unmounts' "$log"; }
start_dev() {
  : >"$log"
  "$fusefs" dev --data-dir "$work/data" "$point" "$@" >>"$log" 2>&1 &
  dev=$!
  until_true is_ready
}
stop_dev() {
  kill "$dev"
  wait "$dev"
  if mount | grep -F " $point "; then fail "still mounted"; fi
}
# The NFS server below this supervisor.
server_of() { pgrep -P "$1"; }
# has_other_server SUPERVISOR SERVER
has_other_server() { server_of "$1" | grep -qvx "$2"; }
kill_server() {
  local old; old=$(server_of "$1")
  kill -9 "$old"
  until_true has_other_server "$1" "$old"
}

# Works until the file `stop` exists, and counts its rounds in `rounds`. Each call fails if it is executed twice.
load() {
  local n=0
  while [ ! -e "$work/stop" ]; do
    n=$((n + 1))
    mkdir "$point/load/new"
    (set -C; seq "$n" 20000 >"$point/load/new/file")
    ln "$point/load/new/file" "$point/load/new/link"
    rm "$point/load/new/file"
    mv "$point/load/new" "$point/load/$n"
    echo "$n" >>"$work/rounds"
  done
}
has_rounds() { kill -0 "$loading" || fail "the load has failed"; [ "$(wc -l <"$work/rounds")" -ge "$1" ]; }
# under_load TIMES COMMAND ...: the load gets on between two runs of the command
under_load() {
  local times=$1 _; shift
  mkdir "$point/load"
  : >"$work/rounds"
  load &
  loading=$!
  for _ in $(seq "$times"); do
    until_true has_rounds $(($(wc -l <"$work/rounds") + 2))
    "$@"
  done
  until_true has_rounds $(($(wc -l <"$work/rounds") + 2))
  touch "$work/stop"
  wait "$loading"
}
check_load() {
  local n
  for n in $(cat "$work/rounds"); do seq "$n" 20000 | cmp - "$point/load/$n/link"; done
}
