# The pinned tools of tests and checks, installed below target/tools, and the one build that all tests share. Sourced by lib.sh.
export FUSEFS_TOOLS="$PWD/target/tools"

# Prints the version of a tool and how to build it. A third word names a prebuilt conda-forge package, which is
# preferred where micromamba is installed.
tool_source() {
  case "$1" in
    cargo-nextest) echo "cargo 0.9.132 cargo-nextest=0.9.132";;
    cargo-deny)    echo "cargo 0.19.0 cargo-deny=0.19.0";;
    pjdfstest)     echo "cargo 0.2.2";;
    fsx)           echo "cargo 0.3.2";;
    versitygw)     echo "go github.com/versity/versitygw/cmd/versitygw@v1.8.0";;
    s5cmd)         echo "go github.com/peak/s5cmd/v2@v2.3.0 s5cmd=2.3.0";;
    csi-sanity)    echo "go github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.7.0";;
    helm)          echo "go helm.sh/helm/v3/cmd/helm@v3.19.0 kubernetes-helm=3.19.0";;
    kind)          echo "go sigs.k8s.io/kind@v0.30.0";;
    actionlint)    echo "go github.com/rhysd/actionlint/cmd/actionlint@v1.7.12 actionlint=1.7.12";;
    minio)         echo "go github.com/minio/minio@v0.0.0-20260212201848-7aac2a2c5b7c minio-server=2025.01.20.14.49.07";;
    mc)            echo "go github.com/minio/mc@v0.0.0-20250313080218-cf909e1063a9 minio-client=2025.08.13.08.35.41";;
    rclone)        echo "go github.com/rclone/rclone@v1.73.3 rclone=1.73.3";;
    fusefs-b7cace5d) echo "release b7cace5d";;
    *) die "no such tool: $1";;
  esac
}

conda_install() { # conda_install NAME PACKAGE: into $FUSEFS_TOOLS/conda/NAME
  have micromamba || return 1
  rm -rf "$FUSEFS_TOOLS/conda/$1"
  micromamba create --quiet --yes --prefix "$FUSEFS_TOOLS/conda/$1" --override-channels --channel conda-forge "$2" >/dev/null
}

# build_release COMMIT PROGRAM: an earlier release of fusefs with its test hooks, from this repository's history. It shares
# the tests' dependencies: the same packages are selected, and only its own crates are compiled, without optimisation.
build_release() {
  local source="$FUSEFS_TOOLS/build/source" crate profile=()
  git cat-file -e "$1^{commit}" || die "this clone lacks release $1; run: git fetch --unshallow"
  rm -rf "$source"; mkdir -p "$source"
  git archive "$1" | tar -x --touch -C "$source"
  for crate in "$source"/{libs/*,proto,metanode,fuse-client}; do
    profile+=(--config "profile.dev.package.fusefs-${crate##*/}.opt-level=0")
  done
  # Dependencies are shared only if they are compiled alike.
  for crate in p256 rustls rustls-webpki; do profile+=(--config "profile.dev.package.$crate.opt-level='s'"); done
  # Cargo tells the crates of two checkouts apart only by the path of their .cargo/rustc-for-tests, so it runs in there.
  (export CARGO_BUILD_BUILD_DIR="$PWD/target"; cd "$source"
    CARGO_INCREMENTAL=0 cargo build --quiet --locked "${profile[@]}" -p fusefs-cli -p fusefs-chaos-tests --bin fusefs --test it)
  cp "$source/target/debug/fusefs" "$2"
}

# need_tools NAME ...: installs those that are missing or have another version, and puts them first in PATH.
need_tools() {
  local name source builder version package
  mkdir -p "$FUSEFS_TOOLS/bin" "$FUSEFS_TOOLS/versions"
  case "$PATH" in "$FUSEFS_TOOLS/bin:"*) ;; *) PATH="$FUSEFS_TOOLS/bin:$PATH";; esac
  for name in "$@"; do
    source=$(tool_source "$name")
    if [ -x "$FUSEFS_TOOLS/bin/$name" ] && grep -qsxF "$source" "$FUSEFS_TOOLS/versions/$name"; then continue; fi
    say "installing $name"
    read -r builder version package <<<"$source"
    rm -f "$FUSEFS_TOOLS/bin/$name"
    if [ -n "$package" ] && conda_install "$name" "$package"; then
      ln -s "../conda/$name/bin/$name" "$FUSEFS_TOOLS/bin/$name"
    elif [ "$builder" = release ]; then
      build_release "$version" "$FUSEFS_TOOLS/bin/$name"
    elif [ "$builder" = go ]; then
      need_go || die "$name is built with Go, which is not installed and cannot be fetched"
      GOBIN="$FUSEFS_TOOLS/bin" go install "$version"
    else
      # Without optimisation: they build in half the time, and they wait for the file system or for tests.
      cargo install --quiet --force --locked --debug "$name" --version "$version" --root "$FUSEFS_TOOLS" --target-dir "$FUSEFS_TOOLS/build"
    fi
    echo "$source" >"$FUSEFS_TOOLS/versions/$name"
  done
  rm -rf "$FUSEFS_TOOLS/build"
}

# unpack_packages NAME PACKAGE ...: into $FUSEFS_TOOLS/NAME, with the dependencies that this machine lacks. Installing them would
# start their servers. A test lays NAME/usr over /usr.
unpack_packages() {
  local top=$FUSEFS_TOOLS/$1 deb dir; shift
  [ ! -d "$top" ] || return 0
  rm -rf "$top.new"; mkdir -p "$top.new/debs"
  as_root apt-get update -qq || return
  (cd "$top.new/debs" && apt-get install --simulate --reinstall --no-install-recommends "$@" |
    awk '$1 == "Inst" { print $2 }' | xargs apt-get download -qq) || return
  for deb in "$top.new"/debs/*.deb; do dpkg-deb --extract "$deb" "$top.new" || return; done
  for dir in bin sbin lib; do [ ! -d "$top.new/$dir" ] || cp -a "$top.new/$dir" "$top.new/usr"; done
  rm -r "$top.new/debs"; mv "$top.new" "$top"
}

# With these arguments nextest uses what build_tests has built, and does not call cargo.
BUILT=(--binaries-metadata target/test-binaries.json --cargo-metadata target/test-workspace.json)

# Always the whole workspace: cargo resolves features per selection of packages, so another one would compile again.
build_tests() {
  need_rust
  need_tools cargo-nextest
  cargo build --quiet --workspace --bins --tests
  cargo-nextest nextest list --cargo-quiet --workspace --tests --list-type binaries-only --message-format json >target/test-binaries.json
  cargo metadata --quiet --format-version 1 --all-features --filter-platform "$(rustc --print host-tuple)" >target/test-workspace.json
}
