#!/usr/bin/env bash
# Checks the format of every Rust file of the tree by its path. `cargo fmt` follows `mod` items and does not see a module
# that a macro declares. Without `skip_children`, rustfmt would check a file again for each of its parent modules.
set -euo pipefail
cd "$(dirname "$0")/../.."

edition=$(sed -n 's/^edition = "\(.*\)"$/\1/p' Cargo.toml)
find . \( -name target -o -name .venv -o -name .git \) -prune -o -name '*.rs' -print0 |
  xargs -0 rustfmt --check --edition "$edition" --config skip_children=true
