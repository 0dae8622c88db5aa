#!/usr/bin/env bash
# Runs clippy on the fuzz targets and on sim/build.rs, which no build of the tests lints.
# Standard input has cargo's JSON messages from the build of the tests. The fuzz targets use its libraries, and so need no build of their own.
set -euo pipefail
cd "$(dirname "$0")/../.."

messages=$(cat)
library() {
  grep -m 1 -oE "[^\"]*/out/lib$1-[0-9a-f]+\.rmeta" <<< "$messages" || { echo "cargo has not built $1" >&2; return 1; }
}
properties=$(library norn_properties)
libfuzzer=$(library libfuzzer_sys)
# Cargo gives each library a directory of its own.
mapfile -t directories < <(grep -oE '[^"]*/out/lib[^"/]+' <<< "$messages" | sed 's|^|-Ldependency=|; s|/[^/]*$||' | sort -u)

edition=$(sed -n 's/^edition = "\(.*\)"$/\1/p' Cargo.toml)
mapfile -t denied < <(sed -n '/^\[workspace.lints.clippy\]/,/^\[/s/^\([a-z_]*\) = "deny".*/-Dclippy::\1/p' Cargo.toml)
lint() { clippy-driver --edition "$edition" --emit metadata --out-dir target/lint-standalone -D warnings "${denied[@]}" "$@"; }

lint sim/build.rs

# The manifest must be valid, and name exactly the files that exist.
"${CARGO:-cargo}" metadata --no-deps --format-version 1 --manifest-path fuzz/Cargo.toml | grep -oE 'fuzz/fuzz_targets/[^"]+' | sort |
  diff -u --label fuzz/Cargo.toml --label fuzz/fuzz_targets - <(printf '%s\n' fuzz/fuzz_targets/*.rs | sort)
for target in fuzz/fuzz_targets/*.rs; do
  # Fuzz targets never run in the simulator, and `fuzz_target!` creates a file.
  lint "$target" -A clippy::disallowed_methods "${directories[@]}" \
    --extern "norn_properties=$properties" --extern "libfuzzer_sys=$libfuzzer"
done
