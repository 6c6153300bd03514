name: ci
on: [push, pull_request]
jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with: { go-version: stable }
      - run: sudo -E env "PATH=$PATH" bash .ci/run
  mac:
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: /bin/bash scripts/dev --build
      - run: /bin/bash chaos-tests/guest/nfs.sh "$PWD/target/quick/fusefs" "$RUNNER_TEMP"
