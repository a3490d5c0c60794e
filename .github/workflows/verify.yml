# Runs `make verify` and checks security advisories, every night and before a release.
name: Verify

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      size:
        type: choice
        options: [small, full]
  workflow_call:
    inputs:
      size:
        type: string
        default: full

permissions:
  contents: read

env:
  SIZE: ${{ inputs.size || 'small' }}

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make deny CHECKS=advisories

  # The small size is one job. The full size would exceed the time limit of a job, so each part gets its own.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.plan.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: plan
        run: |
          parts='[""]'
          [ "$SIZE" = small ] || parts=$(tests/verify --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >> "$GITHUB_OUTPUT"

  verify:
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        parts: ${{ fromJSON(needs.plan.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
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
      # The summary must show only the results of this job.
      - run: rm docs/results/verify.md
      - run: make verify
        env:
          PARTS: ${{ matrix.parts }}
          REDIS_SUITE: /tmp/redis
      - if: always()
        run: grep -v '| not run |' docs/results/verify.md >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: verify-${{ matrix.parts || 'all' }}
          path: |
            docs/results/verify.md
            target/verify
