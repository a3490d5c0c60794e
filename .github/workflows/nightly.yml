# `make nightly`, in groups that run side by side. A test checks that the groups cover all of its parts.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        parts:
          - check-macos doc openapi test-otel test-long redis-suite frameworks packaging debian containers upgrade
          - sim faults forgetting dataset join traffic
          - kills power-cuts syscalls damage large-log
          - increments expiry hostile
          - churn floors resident scaling
          - fuzz mutants
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.95-bookworm
      # The tests use network namespaces and loop devices, and start their own Docker below /tmp.
      options: --privileged --init --cgroupns host --volume /tmp --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
          package-manager-cache: false
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD"
      - run: git clone --depth 1 --branch 7.4.1 https://github.com/redis/redis /tmp/redis
      - run: rustup component add clippy
      - run: make nightly
        env:
          PARTS: ${{ matrix.parts }}
          REDIS_SUITE: /tmp/redis
      - if: always()
        run: sed 's/^/    /' target/nightly/summary.txt >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: nightly-${{ strategy.job-index }}
          path: target/nightly
