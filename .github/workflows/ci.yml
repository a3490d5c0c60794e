name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      CARGO_INCREMENTAL: "0"
    container:
      image: rust:1.95-bookworm
      # The tests use network namespaces and loop devices.
      options: --privileged --init --cgroupns host --volume /tmp --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
          package-manager-cache: false
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
      - run: git clone --depth 1 --branch 7.4.1 https://github.com/redis/redis /tmp/redis
      - run: apt-get install -y -qq tcl && tests/redis/suite
        env:
          REDIS_SUITE: /tmp/redis

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile default && rustup default 1.95
      - run: brew install bash coreutils && echo "$(brew --prefix coreutils)/libexec/gnubin" >> "$GITHUB_PATH"
      - run: make fmt-check doc && cargo clippy -- -D warnings
      - run: ulimit -n 10240 && .ci/test make test-portable
