# All that a change must pass: `make test`, `make test-sim` and `make test-ci`, as on any machine.
name: test
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - uses: actions/cache@v5
        with:
          path: target/mdbook
          key: mdbook-${{ hashFiles('docs/book/build.sh') }}
      - run: .ci/run
      - uses: actions/upload-artifact@v6
        with:
          name: manual
          path: target/book
      - name: commands, tapes and pages of failed seeds
        if: failure() && hashFiles('target/sweep/*.json') != ''
        run: tests/scripts/failure-pages.sh --minutes 15 target/sim/checks/norn-sim target/sweep/failures target/sweep/*.json | tee -a "$GITHUB_STEP_SUMMARY"
        shell: bash
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: sweep
          path: target/sweep
          if-no-files-found: ignore
