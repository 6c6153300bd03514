# A tag vVERSION makes a draft release, which a maintainer publishes: docs/design/releasing.md.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - run: cargo xtask release "$GITHUB_REF_NAME"
      - run: cargo xtask chart
      - uses: actions/upload-artifact@v4
        with: { name: chart, path: target/dist }
  linux:
    needs: chart
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The programs need this glibc or a newer one. mmdebstrap and the test of the program mount.
    container: { image: "rust:1-bookworm", options: --privileged }
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y --no-install-recommends mmdebstrap debian-archive-keyring procps libcap2-bin
      - run: cargo xtask dist
      - run: bash chaos-tests/guest/fuse.sh "$PWD/target/dist/fusefs" "$(mktemp -d)"
      - run: cargo xtask image
      - uses: actions/upload-artifact@v4
        with: { name: "${{ matrix.runner }}", path: target/dist }
  mac:
    needs: chart
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: cargo xtask dist
      - run: /bin/bash chaos-tests/guest/nfs.sh "$PWD/target/release/fusefs" "$RUNNER_TEMP"
      - uses: actions/upload-artifact@v4
        with: { name: "${{ matrix.runner }}", path: target/dist }
  draft:
    needs: [linux, mac]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: { path: target/built }
      - run: cargo xtask release "$GITHUB_REF_NAME" target/assets target/built/*
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file CHANGELOG.md target/assets/*
        env:
          GH_TOKEN: ${{ github.token }}
