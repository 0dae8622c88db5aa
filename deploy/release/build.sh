#!/usr/bin/env bash
# Builds the optimised program for this machine's architecture and glibc 2.28, whichever glibc this machine has. It contains OpenSSL.
set -euo pipefail
[[ $(uname -s) == Linux ]] || { echo 'The packages are only for Linux. Use: cargo install --locked --path crates/norn' >&2; exit 1; }
perl -MFindBin -MIPC::Cmd -MTime::Piece -e 1 || { echo "OpenSSL's build needs Perl with its core modules: install perl" >&2; exit 1; }
cd "$(dirname "$0")/../.."

target=$(uname -m)-unknown-linux-gnu
# When Cargo asks zig's linker to strip debug information, it also strips the symbols, which backtraces need.
deploy/release/zig.sh "${CARGO:-cargo}" zigbuild --release --locked -p norn --bin norn --target "$target.2.28" \
  --features vendored-openssl --config profile.release.package.norn.strip=false
deploy/release/check-glibc.sh "${CARGO_TARGET_DIR:-target}/$target/release/norn"
