# Shared by the checks of docs/sharing.md, after lib.sh. They run in a guest, or in namespaces of their own.
page=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../docs/sharing.md")
# The shell block below a heading.
recipe() { sed -n "/^## $1/,/^\`\`\`$/p" "$page" | sed '1,/^```sh$/d; $d' | grep .; }

# Gives the recipes a machine to change: /etc and /mnt in memory, an unpacked server, and the volume at /mnt/home.
prepare_machine() {
  mount -t tmpfs tmpfs /mnt
  mkdir /mnt/home /mnt/upper /mnt/work
  mount -t overlay -o "lowerdir=$FUSEFS_TOOLS/$1/usr:/usr" overlay /usr
  mount -t overlay -o "lowerdir=/etc:$FUSEFS_TOOLS/$1/etc,upperdir=/mnt/upper,workdir=/mnt/work" overlay /etc
  start_dev --volume home --attr-validity 0
  PATH=$(dirname "$fusefs"):$PATH bash -ec "$(recipe Mount)"
}
shared_client() { pgrep -f "fusefs client .* /mnt/home$"; }
kill_client() { until_true shared_client; kill -9 "$(shared_client)"; }
