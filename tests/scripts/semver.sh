#!/usr/bin/env bash
# Checks that the libraries have the Rust API of a commit, no less and no more, whatever their version numbers say.
# tests/public_api.py finds added, removed and hidden items, and new variants. cargo-semver-checks finds other incompatible changes,
# such as a new private field or another number of parameters. Neither compares types, nor sees items that need `--cfg madsim`.
#
# usage: tests/scripts/semver.sh COMMIT [PACKAGE...]
set -euo pipefail
(($#)) || { echo 'usage: tests/scripts/semver.sh COMMIT [PACKAGE...]' >&2; exit 2; }
command -v python3 > /dev/null || { echo 'python3 is missing: install Python 3' >&2; exit 1; }
cd "$(dirname "$0")/../.."

commit=$(git rev-parse --verify --quiet "$1^{commit}") || { echo "this clone lacks the commit $1: git fetch --unshallow" >&2; exit 1; }
packages=("${@:2}")
((${#packages[@]})) || packages=(norn-env norn-protocol norn-core norn-log norn-quorum norn-broker norn norn-clients)

# Both trees share the dependencies in one target directory.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$PWD/target/semver
baseline=$work/$commit-$(rustdoc --version | cut -d ' ' -f 2)
mkdir -p "$baseline" "$work/current"

# JSON is an unstable output. Only rustdoc gets RUSTC_BOOTSTRAP, since cargo would compile the dependencies again for it.
cat > "$work/rustdoc" << 'END'
#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow
END
chmod +x "$work/rustdoc"

# Describes the packages of the tree $1 as JSON files in the directory $2.
describe() {
  local package
  # Cargo skips a library whose HTML is up to date.
  for package in "${packages[@]}"; do rm -rf "$target/doc/${package//-/_}"; done
  (cd "$1" && RUSTDOC=$work/rustdoc "${CARGO:-cargo}" doc --locked --no-deps --lib --target-dir "$target" "${packages[@]/#/--package=}")
  for package in "${packages[@]}"; do mv "$target/doc/${package//-/_}.json" "$2/$package.json"; done
}

describe_baseline() {
  local tree=$work/source
  rm -rf "$tree" && mkdir "$tree"
  git archive "$commit" | tar -x -C "$tree"
  # With equal versions, cargo would take the compiled crates of one tree for those of the other.
  sed -i "s/^version = \"[^\"]*/&+$commit/" "$tree/Cargo.toml"
  (cd "$tree" && "${CARGO:-cargo}" update --quiet --workspace)
  describe "$tree" "$baseline"
}

for package in "${packages[@]}"; do
  [[ -f $baseline/$package.json ]] || describe_baseline
done
describe . "$work/current"

failed=()
for package in "${packages[@]}"; do
  echo "== public items of $package"
  tests/public_api.py "$baseline/$package.json" "$work/current/$package.json" tests/semver-additions.txt || failed+=("$package")
done
((${#failed[@]} == 0)) || { echo "FAILED against $1: ${failed[*]}" >&2; exit 1; }

# This tool comes last, since its first installation compiles for a long time.
# Its manifest optimises 400 dependencies even with --debug.
unoptimised=(--debug --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0')
checker=$(tests/scripts/install-tool.sh cargo-semver-checks 0.51.0 "${unoptimised[@]}")
for package in "${packages[@]}"; do
  echo "== compatibility of $package"
  # Given JSON files, the tool does not skip unpublished crates. Given a release type, it ignores version numbers.
  "$checker" semver-checks --release-type minor --baseline-rustdoc "$baseline/$package.json" --current-rustdoc "$work/current/$package.json" ||
    failed+=("$package")
done
((${#failed[@]} == 0)) || { echo "FAILED against $1: ${failed[*]}" >&2; exit 1; }
