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
      - uses: actions/cache@v5
        with:
          path: target/mdbook
          key: mdbook-${{ hashFiles('book/build.sh') }}
      - run: make test-ci
      - uses: actions/upload-artifact@v6
        with:
          name: manual
          path: target/book
      - name: pages of failed seeds
        if: failure() && hashFiles('target/sweep/*.json') != ''
        run: tests/failure-pages.sh target/sim/checks/norn-sim target/sweep target/sweep/*.json
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: sweep
          path: target/sweep
          if-no-files-found: ignore
