# What is too long for each push.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  tests:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: full tier, command: "scripts/test --full" }
          - { name: swarm, command: "FUSEFS_SWARM_SECONDS=3600 scripts/test --full --no-capture swarm::seeds" }
    runs-on: ubuntu-24.04
    # The QEMU guest takes Debian's kernel. Tests lay overlays, which cannot have their data on the container's own.
    container: { image: "rust:1-bookworm", options: --privileged --init, volumes: ["scratch:/var/tmp"] }
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests build the last release
      - run: git config --global --add safe.directory "$PWD"
      - run: ${{ matrix.command }}
        env: { CARGO_INCREMENTAL: "0" }
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled()
        with: { name: "swarm history of ${{ matrix.name }}", path: target/nextest/swarm, if-no-files-found: ignore }
  kind:
    strategy:
      fail-fast: false
      matrix:
        values: [/dev/null, tests/kube/arbitrary-user.yaml]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with: { go-version: stable }
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring
      - run: sudo -E env "PATH=$PATH" scripts/kube-smoke
        env:
          CARGO_INCREMENTAL: "0"
          FUSEFS_KUBE_CLUSTER_UP: scripts/kind-up
          FUSEFS_KUBE_VALUES: ${{ matrix.values }}
