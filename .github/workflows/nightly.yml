# The slow checks of `make test-all` and the check of advisories, side by side. New seeds are split over eight machines, and failed seeds
# leave their commands in the job's summary, and their tapes among the run's artifacts.
name: nightly sweep
on:
  schedule:
    - cron: "0 1 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: number of seeds
        default: "16000"
permissions:
  contents: read
env:
  SEEDS: ${{ inputs.seeds || '16000' }}
  # The seeds that each machine and each build runs, to compare their hashes.
  HASHED_SEEDS: ${{ github.run_number }}000000..${{ github.run_number }}000024
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make build-sim
      - uses: actions/upload-artifact@v6
        with:
          name: norn-sim
          path: target/sim/release/norn-sim
  sweep:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/download-artifact@v7
        with:
          name: norn-sim
      - run: chmod +x norn-sim
      - run: sim/hashes.py write ./norn-sim "$HASHED_SEEDS" hashes-release-${{ matrix.shard }}.json
        timeout-minutes: 15
      - name: sweep
        if: ${{ !cancelled() }}
        # The limit leaves time for the failures that the sweep has found.
        timeout-minutes: 150
        run: |
          first=$((GITHUB_RUN_NUMBER * 1000000))
          ./norn-sim sweep --seeds "$first..$((first + SEEDS))" --shard ${{ matrix.shard }}/8 --json sweep-${{ matrix.shard }}.json
      - name: commands, tapes and pages of failed seeds
        if: failure()
        run: tests/scripts/failure-pages.sh --minutes 30 ./norn-sim failures sweep-*.json | tee -a "$GITHUB_STEP_SUMMARY"
        shell: bash
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: sweep-${{ matrix.shard }}
          path: |
            sweep-*.json
            hashes-*.json
            failures
  hashes:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: checks, build: build-sim SIM_PROFILE=checks, directory: checks }
          - { name: dev, build: build-sim SIM_PROFILE=dev, directory: debug }
          - { name: dev-stable, build: build-sim SIM_PROFILE=dev, directory: debug, rust: stable }
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - if: matrix.rust
        run: rustup toolchain install ${{ matrix.rust }} --profile minimal && rustup default ${{ matrix.rust }}
      - run: make ${{ matrix.build }}
      - run: sim/hashes.py write target/sim/${{ matrix.directory }}/norn-sim "$HASHED_SEEDS" hashes-${{ matrix.name }}.json
      - uses: actions/upload-artifact@v6
        with:
          name: sweep-hashes-${{ matrix.name }}
          path: hashes-*.json
  same-hashes:
    needs: [sweep, hashes]
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/download-artifact@v7
        with:
          pattern: sweep-*
          merge-multiple: true
      # The indent makes a block of code in the summary.
      - run: sim/hashes.py compare hashes-*.json | sed 's/^/    /' | tee -a "$GITHUB_STEP_SUMMARY"
        shell: bash
  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchain
      - run: make sim-coverage
  board:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make board && cat target/mutants/board.md >> "$GITHUB_STEP_SUMMARY"
      # The board has stored the seeds, so this adds little but the tapes that are kept for a mutant.
      - run: make mutants
  fences:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - name: remove each fence, with new seeds
        run: |
          make fences SEEDS=$((1000000 + GITHUB_RUN_NUMBER * 1000)).. ARGS='--minutes 280'
          cat target/mutants/random/fences.md >> "$GITHUB_STEP_SUMMARY"
        shell: bash
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: fences
          path: target/mutants/random/fences.*
          if-no-files-found: ignore
  model-mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make model-mutants
  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - uses: actions/cache@v5
        with:
          path: target/cargo-deny
          key: cargo-deny-${{ hashFiles('Makefile') }}
      - run: make deny
  demo:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make demo
  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/image/go/go.mod
          cache-dependency-path: tests/image/go/go.sum
      - run: make image-test
  wheel:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make wheel-test
  check-macos:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: rustup target add aarch64-apple-darwin
      - run: make check-macos
  real-processes:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchain
      - run: make blackbox-full
      - run: make mirror-test
        if: ${{ !cancelled() }}
      - run: make monitoring-test
        if: ${{ !cancelled() }}
      - run: make minio-test
        if: ${{ !cancelled() }}
      - run: make chaos-real MINUTES=30
        if: ${{ !cancelled() }}
  unit-full:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: NORN_TEST_SIZE=full NORN_SEED=${{ github.run_number }}000000 make unit unit-sim SIM_PROFILE=checks
  kafka-tools:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make kafka-tools-test
      # sudo drops CI, without which a skipped test passes.
      - name: tests that need root
        if: ${{ !cancelled() }}
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends xfsprogs e2fsprogs libfuse3-dev
          sudo env PATH="$PATH" CI=1 NORN_TEST_FULL=1 NORN_TEST_BINARY="$PWD/target/debug/norn" \
            .venv/bin/python -m pytest -q -p no:cacheprovider -m root tests/blackbox tests/powerloss
  recipes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq --no-install-recommends postgresql
      - run: make recipes-test
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: rustup toolchain install nightly --profile minimal
      - name: install cargo-fuzz
        run: |
          program=$(tests/scripts/install-tool.sh cargo-fuzz 0.13.2 --debug)
          dirname "$program" >> "$GITHUB_PATH"
      - run: make fuzz SECONDS_EACH=120
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: fuzz
          path: fuzz/artifacts
          if-no-files-found: ignore
  examples:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - uses: actions/setup-go@v6
        with:
          go-version-file: docs/examples/go/go.mod
          cache-dependency-path: docs/examples/go/go.sum
      - run: make examples-test
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: examples
          path: target/examples/logs
  summary:
    needs: sweep
    if: always()
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: "{norn-sim,sweep-*}"
          merge-multiple: true
      - run: |
          chmod +x norn-sim
          ./norn-sim merge sweep-*.json --badge badge.json 2>&1 | sed 's/^/    /' | tee -a "$GITHUB_STEP_SUMMARY"
        shell: bash
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: badge
          path: badge.json
