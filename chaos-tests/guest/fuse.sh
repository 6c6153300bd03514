# A FUSE mount whose client is killed, under a kernel that cannot resend requests.
. "$(dirname "$0")/lib.sh"
start_dev
mount | grep -F " $point " | grep fuse.fusefs

step set-id bits and capabilities
python3 "$(dirname "$0")/privileges.py" "$point" "$point"

step kills under load
kill_client() { kill -9 "$(pgrep -f "fusefs client .* $point$")"; }
under_load 4 kill_client

step a new mount
stop_dev
start_dev
check_load
stop_dev
