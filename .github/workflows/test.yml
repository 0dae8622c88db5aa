# All that a change must pass: `make test` and `make test-ci`, as on any machine.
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
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchain
      - run: make test
      - run: make test-ci
      - name: pages of failed seeds
        if: failure() && hashFiles('target/sweep/*.json') != ''
        run: tests/failure-pages.sh target/sim/release/norn-sim target/sweep target/sweep/*.json
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: sweep
          path: target/sweep
          if-no-files-found: ignore
