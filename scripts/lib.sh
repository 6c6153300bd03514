# Shared by scripts/*: finds or installs what a fresh Debian machine lacks. Sourced, not run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export PATH="$HOME/.cargo/bin:$HOME/go/bin:/usr/local/go/bin:$PATH"

say() { printf '\033[1m==> %s\033[0m\n' "$*"; }
die() { printf 'error: %s\n' "$*" >&2; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; elif have sudo; then sudo "$@"; else die "need root for: $* (install sudo or run it by hand)"; fi; }

# at_exit COMMAND: runs when this script ends, also when a step has failed; the newest first.
at_exit() {
  exits="$1; ${exits:-}"
  trap 'eval "$exits"' EXIT
}

# The outermost script ends with a report: wall time and free disk space by step, and what this machine could not run.
print_times() {
  [ -z "${FUSEFS_TIMES:-}" ] || return 0
  FUSEFS_TIMES=$(mktemp) FUSEFS_NOT_RUN=$(mktemp); export FUSEFS_TIMES FUSEFS_NOT_RUN
  idle_at_start=$(idle_seconds)
  at_exit report
}
# Of all cores together. While it hardly grows, only less work can shorten a run.
idle_seconds() { awk '{ print int($2) }' /proc/uptime 2>/dev/null || echo 0; }
report() {
  say times; cat "$FUSEFS_TIMES"; printf '%-28s %5d s\n' total "$SECONDS"
  [ ! -e /proc/uptime ] || printf '%-28s %5d s\n' "idle, summed over the cores" $(($(idle_seconds) - idle_at_start))
  if [ -s "$FUSEFS_NOT_RUN" ]; then say "not run on this machine"; cat "$FUSEFS_NOT_RUN"; fi
  rm -f "$FUSEFS_TIMES" "$FUSEFS_NOT_RUN"
}
note_time() { # note_time NAME START [REMARK]
  local free; free=$(df -Pk . | awk 'NR == 2 { print int($4 / 1048576) }')
  printf '%-28s %5d s  %4d GiB free  %s\n' "$1" $((SECONDS - $2)) "$free" "${3:-}" >>"$FUSEFS_TIMES"
}
timed() { # timed NAME COMMAND ...: a failure ends the script
  local name=$1 start=$SECONDS; shift
  say "$name"
  "$@"
  note_time "$name" "$start"
}

# step NAME COMMAND ...: the same in a subshell, and the script continues after a failure. End it with `steps_passed`.
failed_steps=""
step() {
  local name=$1 start=$SECONDS status; shift
  say "$name"
  # Not `(...) || status=$?`: bash would ignore errors inside the subshell.
  set +e; (set -e; "$@"); status=$?; set -e
  if [ "$status" = 0 ]; then note_time "$name" "$start"; else note_time "$name" "$start" FAILED; failed_steps="$failed_steps, $name"; fi
}
steps_passed() { [ -z "$failed_steps" ] || die "failed: ${failed_steps#, }"; }

# in_background COMMAND ...: one at a time. join_background waits for it, prints its output and returns its status.
in_background() {
  background_log=$(mktemp)
  # In a process group of its own, so that a failure or Ctrl-C can end all its processes.
  set -m; "$@" </dev/null >"$background_log" 2>&1 & background_job=$!; set +m
  at_exit '[ -z "$background_job" ] || kill -- "-$background_job" 2>/dev/null || true; rm -f "$background_log"'
}
join_background() {
  local status=0
  wait "$background_job" || status=$?
  background_job=""
  cat "$background_log"; rm "$background_log"
  return "$status"
}

# cannot_run WHAT WHY: the only way to leave a check out. CI may lack a Kubernetes cluster, the advisory database
# and the repository's history, and nothing else.
cannot_run() {
  case "${CI:-}:$1" in true:Kubernetes|true:advisories|'true:the last release') ;; true:*) die "$1 cannot run here: $2";; esac
  printf '%-28s %s\n' "$1" "$2" >>"${FUSEFS_NOT_RUN:-/dev/stdout}"
}

apt_need() { # apt_need COMMAND PACKAGE ...
  local missing=()
  while [ $# -gt 0 ]; do have "$1" || missing+=("$2"); shift 2; done
  [ ${#missing[@]} = 0 ] && return 0
  have apt-get || die "please install: ${missing[*]}"
  say "installing ${missing[*]}"
  as_root apt-get update -qq
  as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" ca-certificates >/dev/null
}

# What scripts/dev uses of this file must run in the bash 3.2 of macOS, with the tools of BSD.
is_mac() { [ "$(uname -s)" = Darwin ]; }

need_rust() {
  if is_mac; then
    xcode-select -p >/dev/null 2>&1 || die "Rust needs Apple's linker; install it with: xcode-select --install"
  else
    apt_need cc gcc curl curl
    # cc alone is not enough to link: Debian's gcc recommends the libc headers, which --no-install-recommends leaves out.
    [ -e /usr/include/stdio.h ] || { as_root apt-get update -qq; as_root apt-get install -y -qq libc6-dev >/dev/null; }
  fi
  if ! have cargo; then
    say "installing Rust (rustup)"
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile default --default-toolchain none
    . "$HOME/.cargo/env"
  fi
}

need_fuse() {
  apt_need fusermount3 fuse3
  [ -e /dev/fuse ] || as_root modprobe fuse || die "/dev/fuse is missing: load the fuse module, or give the container the device (--device /dev/fuse --cap-add SYS_ADMIN)"
}

# The S3 server of the tests, csi-sanity and helm come as Go sources. A machine without Go gets one below target/tools, from
# the module proxy, as Go itself fetches its toolchains.
GO_TOOLCHAIN=1.26.0
need_go() {
  have go && return 0
  local arch tools="$PWD/target/tools"
  if [ ! -x "$tools/go/bin/go" ]; then
    case "$(uname -m)" in x86_64) arch=amd64;; aarch64) arch=arm64;; *) return 1;; esac
    local version="v0.0.1-go$GO_TOOLCHAIN.linux-$arch"
    apt_need curl curl unzip unzip
    say "fetching Go $GO_TOOLCHAIN into target/tools"
    rm -rf "$tools/go" "$tools/go.new"; mkdir -p "$tools/go.new"
    curl -sSf --retry 3 -o "$tools/go.new/go.zip" "https://proxy.golang.org/golang.org/toolchain/@v/$version.zip" || return 1
    unzip -q "$tools/go.new/go.zip" -d "$tools/go.new"
    mv "$tools/go.new/golang.org/toolchain@$version" "$tools/go"; rm -rf "$tools/go.new"
    find "$tools/go/bin" "$tools/go/pkg/tool" -type f -exec chmod +x {} + # the archive has no modes
  fi
  export PATH="$tools/go/bin:$PATH" GOTOOLCHAIN=local GOFLAGS=-modcacherw
}

. scripts/tools.sh

need_helm() { # sets HELM
  need_tools helm
  HELM="$FUSEFS_TOOLS/bin/helm"
}

# Sets PROMTOOL. It comes from Debian's package, and only this file of it: the package would start a server.
need_promtool() {
  PROMTOOL=$(command -v promtool || true)
  [ -n "$PROMTOOL" ] && return 0
  PROMTOOL="$PWD/target/tools/bin/promtool"
  [ -x "$PROMTOOL" ] && return 0
  have apt-get || return 1
  say "fetching promtool"
  local dir; dir=$(mktemp -d)
  (as_root apt-get update -qq && cd "$dir" && apt-get download -qq prometheus && dpkg-deb --extract prometheus_*.deb . &&
    mkdir -p "${PROMTOOL%/*}" && mv usr/bin/promtool "$PROMTOOL") || true
  rm -rf "$dir"
  [ -x "$PROMTOOL" ]
}

# Both for tests in a clean Debian. FUSEFS_DEBIAN=trixie chooses the release.
make_debian() { # make_debian DIRECTORY: needs root and the network
  local release=${FUSEFS_DEBIAN:-$(. /etc/os-release; [ "$ID" = debian ] && echo "$VERSION_CODENAME" || echo trixie)}
  say "debootstrap $release"
  debootstrap --variant=minbase --include=ca-certificates "$release" "$1" "${FUSEFS_DEBIAN_MIRROR:-http://deb.debian.org/debian}" >"$1.log" \
    || { tail "$1.log" >&2; die "debootstrap failed"; }
}
mount_debian() { # mount_debian DIRECTORY: what a machine has mounted. Call it in a mount namespace of its own
  local device name major minor
  mount --bind "$1" "$1" # as on a machine, / is a mount point
  mount -t proc proc "$1/proc"
  mount -t sysfs sysfs "$1/sys"
  mount -t tmpfs -o mode=755 tmpfs "$1/dev"
  for device in null:1:3 zero:1:5 full:1:7 random:1:8 urandom:1:9 tty:5:0 fuse:10:229; do
    IFS=: read -r name major minor <<<"$device"
    mknod -m 666 "$1/dev/$name" c "$major" "$minor"
  done
  ln -sf /proc/self/mounts "$1/etc/mtab" # an init or a container's runtime makes it
  ln -s /proc/self/fd "$1/dev/fd"; ln -s /proc/self/fd/0 "$1/dev/stdin"
  ln -s /proc/self/fd/1 "$1/dev/stdout"; ln -s /proc/self/fd/2 "$1/dev/stderr"
  mkdir "$1/dev/shm" "$1/dev/pts"; mount -t tmpfs -o mode=1777 tmpfs "$1/dev/shm"
  mount -t devpts -o ptmxmode=666 devpts "$1/dev/pts"; ln -s pts/ptmx "$1/dev/ptmx" # sudo needs it when it runs on a terminal
}

# alone_with PROGRAM: runs this script again as the first process of new namespaces, with a scratch directory as its second argument.
alone_with() {
  if [ $$ = 1 ]; then
    ip link set lo up
    for dir in /run /var/lib; do mount -t tmpfs -o mode=755 tmpfs "$dir"; done
    return
  fi
  work=$(mktemp -d "${FUSEFS_TEST_DIR:-/var/tmp}/fusefs-check-XXXXXX")
  at_exit 'rm -rf --one-file-system "$work"'
  HOME=$work unshare --mount --net --pid --fork --kill-child --mount-proc "scripts/${0##*/}" "$(realpath "$1")" "$work"
  exit
}

has_no_hooks() { # has_no_hooks PROGRAM: a program for users has nothing by which tests change it
  [ -x "$1" ] || die "$1 was not built"
  if grep -qE 'FUSEFS_(PLANT|DIE|STATS|CSI_KILL)' "$1"; then die "$1 was built with test hooks"; fi
}
