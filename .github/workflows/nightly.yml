# The slow checks of `make test-all` and the check of advisories, side by side. New seeds are split over eight machines, and failed seeds
# leave a page each among the run's artifacts.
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
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: norn-sim
      - name: sweep
        run: |
          chmod +x norn-sim
          first=$((GITHUB_RUN_NUMBER * 1000000))
          ./norn-sim sweep --seeds "$first..$((first + SEEDS))" --shard ${{ matrix.shard }}/8 --json sweep-${{ matrix.shard }}.json
      - name: pages of failed seeds
        if: failure()
        run: tests/failure-pages.sh ./norn-sim . sweep-*.json
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: sweep-${{ matrix.shard }}
          path: |
            sweep-*.json
            seed-*.html
  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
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
  random-mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchain
      - name: random bugs in the day's changes
        run: |
          since=$(git rev-list -1 --first-parent --before='24 hours ago' HEAD)
          if [ -n "$since" ] && git diff --quiet "$since" -- crates/{core,log,quorum,broker}/src; then exit 0; fi
          make mutants-random ARGS="${since:+--since $since} --draw $GITHUB_RUN_NUMBER --minutes 240"
          cat "target/mutants/random/draw-$GITHUB_RUN_NUMBER.md" >> "$GITHUB_STEP_SUMMARY"
        shell: bash
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: random-mutants
          path: target/mutants/random/draw-*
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
  semver:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchain
      - uses: actions/cache@v5
        with:
          path: target/cargo-semver-checks
          key: cargo-semver-checks-${{ hashFiles('tests/semver.sh') }}
      - run: make semver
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
      - run: make image-test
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
      - run: make monitoring-test
      - run: make minio-test
      - run: make chaos-real MINUTES=30
  examples:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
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
          merge-multiple: true
      - run: |
          chmod +x norn-sim
          ./norn-sim merge sweep-*.json --badge badge.json | tee -a "$GITHUB_STEP_SUMMARY"
          exit "${PIPESTATUS[0]}"
        shell: bash
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: badge
          path: badge.json
