#!/usr/bin/env bash
# Runs a command with zig and cargo-zigbuild in PATH. Installs them in target/zig if PATH does not have the pinned versions.
# Zig has the headers and symbols of other systems' C libraries, so the build machine need not be old, or a Mac.
#
# usage: deploy/release/zig.sh COMMAND...
set -euo pipefail
(($#)) || { echo 'usage: deploy/release/zig.sh COMMAND...' >&2; exit 2; }
ZIG=0.17.1
ZIGBUILD=0.25.1

# cargo-zigbuild prefers the zig of Python's package to one in PATH.
zig=$(python3 -m ziglang version 2> /dev/null || zig version 2> /dev/null || true)
if [[ $zig != "$ZIG" || $(cargo-zigbuild --version 2> /dev/null) != "cargo-zigbuild $ZIGBUILD" ]]; then
  PATH=$("$(dirname "$0")/python-tools.sh" zig "ziglang==$ZIG" "cargo-zigbuild==$ZIGBUILD"):$PATH
fi
exec "$@"
