name: toolchain
description: Installs the pinned Rust toolchain, since each release of clippy brings new lints, and what `make test-ci` needs. Restores caches.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt,llvm-tools
        rustup default 1.100.1
        echo CARGO_INCREMENTAL=0 >> "$GITHUB_ENV"
        # The tests of link faults make network namespaces of their own.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
        # The builds need more space than the image leaves free.
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    # Keeps the compiled dependencies of each job, and not Norn's own crates. Paths are those of the two builds.
    - uses: Swatinem/rust-cache@v2
      with:
        workspaces: |
          . -> target
          . -> target/sim
        key: ${{ hashFiles('sim/profiles.toml', 'Cargo.toml') }}
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - name: install GCC and Maven, which are older in the runner's image
      shell: bash
      run: |
        tools=$RUNNER_TEMP/tools
        mkdir -p "$tools/bin"
        "$CONDA/bin/conda" create --quiet --yes --prefix "$tools/gcc" --override-channels --channel conda-forge gcc=16
        for name in cc gcc; do
          # The tests' libraries are preloaded beside the system's C library, so they need its headers.
          printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$tools/gcc/bin/gcc" > "$tools/bin/$name"
          chmod +x "$tools/bin/$name"
        done
        mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.11.0:unpack \
          -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory="$tools" -DmarkersDirectory="$tools"
        printf '%s\n' "$tools/bin" "$tools/apache-maven-3.10.3/bin" >> "$GITHUB_PATH"
    - uses: actions/cache@v5
      with:
        path: |
          ~/.cache/pip
          ~/.m2/repository
          ~/.npm
        key: clients-${{ github.job }}-${{ hashFiles('.python-version', 'tests/requirements.txt', 'tests/java/pom.xml', 'tests/kafka/pom*.xml', 'sim/src/timeline/page/package-lock.json') }}
