# Publishes a release for a version tag. If it is started by hand on a branch, it builds and tests but publishes nothing.
# CONTRIBUTING.md lists the variables and secrets.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  # Containers, packages and the upgrade must work before anything is published.
  verify:
    uses: ./.github/workflows/verify.yml
    with:
      size: full

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 && rustup default 1.95
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/artifacts/*-apple-darwin.*
          if-no-files-found: error

  # After macOS, because the checksums and the formula cover all files.
  linux:
    needs: macos
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: macos
          path: target/artifacts
      - run: rustup toolchain install 1.95 && rustup default 1.95
      - run: sudo apt-get update && sudo apt-get install --yes qemu-user-static lintian
      - run: make dist
      - run: make dist-test
      - run: cargo package --workspace --locked
      - name: Upgrade from the released binary to the new one
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          target=x86_64-unknown-linux-musl
          if tag=$(git describe --tags --abbrev=0 --match 'v[0-9]*' --exclude '*-*' HEAD^); then
            gh release download "$tag" --pattern "*-$target.tar.gz" --output - | tar -C target -xz
            previous="target/lally-${tag#v}-$target/lally"
          else
            previous=$(tests/release/previous)
          fi
          name=$(tests/ignored "verify PARTS=upgrade")
          LALLY_TEST_PREVIOUS=$previous LALLY_TEST_PRESENT="target/$target/dist/lally" \
            cargo test --test it -- --ignored --exact "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [ci, verify, linux]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      id-token: write
      attestations: write
    env:
      IMAGE: ${{ vars.IMAGE }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: target/artifacts
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: target/artifacts/SHA256SUMS
      - name: Push the image
        id: image
        if: vars.IMAGE
        env:
          LOGIN: ${{ vars.IMAGE_USER || github.actor }}
          TOKEN: ${{ secrets.IMAGE_TOKEN || github.token }}
        run: |
          docker login "${IMAGE%%/*}" --username "$LOGIN" --password-stdin <<< "$TOKEN"
          digest=$(packaging/push-image "$IMAGE" "${GITHUB_REF_NAME#v}")
          echo "digest=$digest" >> "$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        if: vars.IMAGE
        with:
          subject-name: ${{ vars.IMAGE }}
          subject-digest: ${{ steps.image.outputs.digest }}
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" target/artifacts/* --verify-tag --prerelease="$PRERELEASE" \
            --title "Lally ${GITHUB_REF_NAME#v}" --notes-file target/artifacts/RELEASE-NOTES.md

  homebrew:
    if: vars.HOMEBREW_TAP && !contains(github.ref_name, '-')
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          repository: ${{ vars.HOMEBREW_TAP }}
          token: ${{ secrets.HOMEBREW_TOKEN }}
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: ${{ runner.temp }}/release
      - run: |
          install -D -m 0644 "$RUNNER_TEMP/release/lally.rb" Formula/lally.rb
          git add Formula/lally.rb
          git -c user.name="Lally maintainers" -c user.email=maintainers@lally.invalid commit -m "lally ${GITHUB_REF_NAME#v}"
          git push

  crate:
    if: vars.PUBLISH_CRATE == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 && rustup default 1.95
      # The job `linux` has verified the packages. Cargo publishes each crate after those that it depends on.
      - run: cargo publish --workspace --locked --no-verify
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
