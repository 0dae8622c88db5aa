#!/usr/bin/env bash
# Type-checks the broker for macOS on ARM.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The crate `openssl-sys` reads OpenSSL's version from its headers. Nothing is linked, so this machine's will do.
openssl=$PWD/target/macos-openssl
mkdir -p "$openssl"/{lib,include/openssl}
cp /usr/include/{,*-linux-gnu/}openssl/*.h "$openssl/include/openssl"
export AARCH64_APPLE_DARWIN_OPENSSL_DIR=$openssl AARCH64_APPLE_DARWIN_OPENSSL_STATIC=0

deploy/release/zig.sh cargo-zigbuild check --locked -p norn --bin norn --target aarch64-apple-darwin
