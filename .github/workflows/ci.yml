name: ci
on: [push, pull_request]
jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests build the last release
      - uses: actions/setup-go@v5
        with: { go-version: stable }
      # The runners have no micromamba, so they compile every pinned tool. The scripts replace a tool whose version has changed.
      - uses: actions/cache@v4
        with:
          path: target/tools
          key: tools-ubuntu-24.04-${{ hashFiles('scripts/tools.sh', 'scripts/lib.sh', 'scripts/test') }}
          restore-keys: tools-ubuntu-24.04-
      - run: sudo -E env "PATH=$PATH" bash .ci/run
      # The cache is saved without root.
      - run: sudo chown -R "$USER" target/tools
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled()
        with: { name: swarm history, path: target/nextest/swarm, if-no-files-found: ignore }
  mac:
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: /bin/bash scripts/dev --build
      - run: /bin/bash chaos-tests/guest/nfs.sh "$PWD/target/quick/fusefs" "$RUNNER_TEMP"
