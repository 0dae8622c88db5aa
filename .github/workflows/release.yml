# Builds and tests the packages of a tag for x86-64 and ARM. A manual run does the same for any commit, and publishes nothing.
# Nothing is published until the repository variable PUBLISH_RELEASES is `true`. See "Making a release" in CONTRIBUTING.md.
name: release
on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { machine: x86_64, runner: ubuntu-24.04 }
          - { machine: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      IMAGE: norn:${{ matrix.machine }}
    # A release restores no cache, so that only its commit decides its contents.
    steps:
      - uses: actions/checkout@v6
      - if: github.event_name == 'push'
        run: deploy/release/check-version.sh "$GITHUB_REF_NAME"
      - run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make dist
        env:
          CARGO_PROFILE_RELEASE_DEBUG: line-tables-only
      - run: deploy/release/image.sh target/dist/*.tar.gz "$IMAGE"
      - run: tests/release/wheel.sh target/dist/*.whl
      - run: tests/release/tarball.sh target/dist/*.tar.gz
      - run: tests/release/containers.sh "$IMAGE" target/dist/*.deb
      - run: docker save --output target/dist/image-${{ matrix.machine }}.tar "$IMAGE"
      - uses: actions/upload-artifact@v6
        with:
          name: dist-${{ matrix.machine }}
          path: |
            target/dist
            !target/dist/SHA256SUMS
  # No package is built for macOS, so a failure here does not hold up the others.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - name: install Rosetta, for the protoc that the raft crate bundles
        run: arch -x86_64 /usr/bin/true || sudo softwareupdate --install-rosetta --agree-to-license
      - run: cargo build --locked -p norn --bin norn
      - run: tests/release/program.sh "$PWD/target/debug/norn"
  publish:
    needs: linux
    if: github.event_name == 'push' && vars.PUBLISH_RELEASES == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
      # For PyPI's trusted publishing.
      id-token: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          pattern: dist-*
          merge-multiple: true
          path: target/dist
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
      - run: deploy/release/publish.sh "$GITHUB_REF_NAME" target/dist "ghcr.io/$GITHUB_REPOSITORY"
