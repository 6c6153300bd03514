# Debian's automounter, mount(8) and systemd, with the helpers in /usr/sbin.
. "$(dirname "$0")/lib.sh"
mkdir -p "$work/links/sbin"
for name in mount.fusefs mount.fuse.fusefs umount.fuse.fusefs; do ln -s "$fusefs" "$work/links/sbin/$name"; done
mount -t overlay -o "lowerdir=$work/links:$AUTOFS/usr:/usr" overlay /usr
start_dev
export $(sed -n 's/.* export //p' "$log")
mkdir "$point/jane"
echo hello >"$point/jane/file"
sync "$point/jane"

options=-fstype=fusefs,master=$FUSEFS_MASTER,token_file=$FUSEFS_TOKEN_FILE,journal_mib=8
unset FUSEFS_MASTER FUSEFS_TOKEN_FILE
echo "$work/direct $options :dev" >"$work/auto.direct"
echo "* $options :dev/&" >"$work/auto.home"
printf '%s file:%s\n' /- "$work/auto.direct" "$work/home" "$work/auto.home" >"$work/auto.master"
setsid automount --foreground --verbose "$work/auto.master" >>"$log" 2>&1 &
automount=$!
mounts() { grep -c -- "$1" /proc/mounts || true; }
has() { [ "$(mounts "$2")" = "$1" ]; }
until_true has 2 ' autofs '

for round in first second; do
  step "$round access"
  [ "$(timeout 100 cat "$work/direct/jane/file")" = hello ]
  [ "$(timeout 100 cat "$work/home/jane/file")" = hello ]
  echo "$round" >"$work/home/jane/$round"
  has 3 fuse.fusefs
  step expiry
  is_expired() { kill -USR1 "$automount"; has 1 fuse.fusefs; }
  until_true is_expired
  [ "$(cat "$point/jane/$round")" = "$round" ]
done

step a key without a directory
if timeout 100 ls "$work/home/john"; then fail "it is mounted"; else [ $? = 2 ]; fi
has 1 fuse.fusefs

step a remount without a line in fstab
mount -o remount,ro "$point"
if touch "$point/new"; then fail "it is writable"; fi
mount -o remount,rw "$point"
touch "$point/new"
kill "$automount"
wait "$automount"

step x-systemd.automount
mkdir "$work/units"
echo "fusefs#dev/jane $work/boot fusefs ${options#*,},_netdev,x-systemd.automount,x-systemd.idle-timeout=3 0 0" >"$work/fstab"
SYSTEMD_FSTAB=$work/fstab /lib/systemd/system-generators/systemd-fstab-generator "$work/units"
cat >"$work/use" <<USE
for round in third fourth; do
  echo \$round >$work/boot/\$round
  while grep -q ' $work/boot fuse.fusefs' /proc/mounts; do sleep 1; done
done
USE
cat >"$work/units/use.service" <<UNIT
[Unit]
DefaultDependencies=no
Requires=run-boot.automount
After=run-boot.automount
SuccessAction=exit-force
FailureAction=exit-force
[Service]
Type=oneshot
TimeoutStartSec=150
ExecStart=/bin/sh -e $work/use
UNIT
mount -t cgroup2 cgroup2 /sys/fs/cgroup
container=test SYSTEMD_UNIT_PATH=$work/units SYSTEMD_GENERATOR_PATH=/none timeout -s KILL 200 \
  unshare --pid --fork --kill-child --mount-proc /lib/systemd/systemd --unit=use.service --log-target=console --show-status=no
[ "$(cat "$point/jane/third" "$point/jane/fourth")" = $'third\nfourth' ]
stop_dev
