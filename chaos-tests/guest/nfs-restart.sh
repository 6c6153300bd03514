# An NFS mount whose processes are killed, with no command afterwards, and whose terminal is closed. Linux only.
. "$(dirname "$0")/lib.sh"
second=$work/second
mkdir "$second"
ulimit -Sn 256
start_dev --nfs --mac-names
[ "$(awk '/open files/ { print $4 }' "/proc/$(server_of "$dev")/limits")" -gt 256 ] || fail "the limit of descriptors stays"
"$fusefs" mount --nfs dev "$second" >>"$log" 2>&1 &
command=$!
until_true grep -q "dev is mounted at $second" "$log"

step kills under git
# Each round commits a file that has a sidecar, as on a Mac, and stores it in a repository on the second mount.
load() {
  local n=0
  git init -q --template= "$point/load"
  git init -q --template= --bare "$second/copy"
  while [ ! -e "$work/stop" ]; do
    n=$((n + 1))
    seq "$n" 2000 >"$point/load/$n"
    printf '\0\5\26\7%s' "$n" >"$point/load/._$n"
    git -C "$point/load" add .
    git -C "$point/load" -c maintenance.auto=false -c user.name=test -c user.email=test@localhost commit -q -m "$n"
    git -C "$second/copy" hash-object -w "$second/load/$n"
    echo "$n" >>"$work/rounds"
  done
}
kills=0
strike() {
  local heir
  case $((++kills)) in
    1) kill_server "$dev";;
    2) heir=$(server_of "$command"); kill -9 "$command"; command=$heir;;
    3) kill_server "$command"; kill_server "$dev";;
  esac
}
under_load 3 strike
[ "$(grep -c 'restarting it' "$log")" -ge 3 ]
git -C "$second/load" fsck --strict
[ "$(git -C "$point/copy" fsck --strict | grep -c blob)" = "$(wc -l <"$work/rounds")" ]
[ "$(git -C "$second/load" ls-tree --name-only HEAD | sort -n)" = "$(cat "$work/rounds")" ]
[ "$(tail -c 1 "$point/load/._2")" = 2 ]
[ ! -e "$second/load/._2" ]

step a wrong command does not displace the mount, and the right one does
if "$fusefs" mount --nfs --background dev/load "$second"; then fail "it has mounted"; fi
if "$fusefs" mount --nfs --background --read-only dev "$second"; then fail "it has become read-only"; fi
echo served >"$second/file"
"$fusefs" mount --nfs --background dev "$second"
is_gone() { ! pgrep -f "$1" >/dev/null; }
until_true is_gone "mount --nfs dev $second$"
"$fusefs" umount "$second"
until_true is_gone " mount --nfs"

step a restart after the context, the working directory and the mount point have changed
mkdir -p "$work/here/mount"
(cd "$work/here"; exec "$fusefs" mount --nfs dev mount >>"$log" 2>&1) &
command=$!
until_true grep -q "dev is mounted at $work/here" "$log"
"$fusefs" context add other --master 127.0.0.1:1
exec 3>"$work/here/mount/detached"
"$fusefs" umount --lazy "$work/here/mount"
rm -r "$work/here"
kill_server "$command"
echo kept >&3
exec 3>&-
wait "$command"
[ "$(cat "$point/detached")" = kept ]
stop_dev

step a closed terminal
mkdir /dev/pts
mount -t devpts devpts /dev/pts
python3 - "$fusefs" dev --nfs --data-dir "$work/data" "$point" <<'END'
import os, pty, sys
child, terminal = pty.fork()
if child == 0:
    os.execv(sys.argv[1], sys.argv[1:])
said = b""
while b"Ctrl-C unmounts" not in said:
    said += os.read(terminal, 4096)
with open(sys.argv[-1] + "/last", "w") as file:
    os.close(terminal)
    file.write("kept")
assert os.WIFEXITED(os.waitpid(child, 0)[1])
END
if grep " $point " /proc/mounts; then fail "still mounted"; fi

step nohup
trap '' HUP
start_dev --nfs
kill -HUP "$dev" "$(server_of "$dev")"
sleep 3
[ "$(cat "$point/last")" = kept ]
stop_dev
