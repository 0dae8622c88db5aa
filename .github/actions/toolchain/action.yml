name: toolchain
description: Installs the pinned Rust toolchain, since each release of clippy brings new lints, and what `make test` needs beside it.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        rustup toolchain install 1.95.0 --profile minimal --component clippy,rustfmt,llvm-tools
        rustup default 1.95.0
        echo CARGO_INCREMENTAL=0 >> "$GITHUB_ENV"
        # The tests of link faults make network namespaces of their own.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    - uses: actions/setup-python@v5
      with:
        python-version: "3.11"
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: "17"
    - uses: actions/setup-node@v4
      with:
        node-version: "20"
