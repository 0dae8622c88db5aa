# All that a change must pass: `make test`, as on any machine.
name: test
on:
  pull_request:
  push:
    branches: [main]
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/toolchain
      - run: make test
      - name: pages of failed seeds
        if: failure() && hashFiles('target/sweep/*.json') != ''
        run: tests/failure-pages.sh target/sim/release/norn-sim target/sweep target/sweep/*.json
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: sweep
          path: target/sweep
          if-no-files-found: ignore
