#!/usr/bin/env bash
# Checks with cargo-semver-checks that the libraries still have the Rust API of a commit, whatever their version numbers say.
# The tool finds removed items, new fields and variants, and a changed number of parameters. It does not compare types.
#
# usage: tests/semver.sh COMMIT [PACKAGE...]
set -euo pipefail
(($#)) || { echo 'usage: tests/semver.sh COMMIT [PACKAGE...]' >&2; exit 2; }
command -v jq > /dev/null || { echo 'jq is missing: install jq' >&2; exit 1; }
cd "$(dirname "$0")/.."

commit=$(git rev-parse --verify --quiet "$1^{commit}") || { echo "this clone lacks the commit $1: git fetch --unshallow" >&2; exit 1; }
packages=("${@:2}")
((${#packages[@]})) || packages=(norn-env norn-protocol norn-core norn-log norn-quorum norn-broker norn norn-clients)
checker=$(CARGO_PROFILE_DEV_DEBUG=false tests/install-tool.sh cargo-semver-checks 0.51.0 --debug)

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

# Prints the baseline of the package $1, with the enums of tests/semver-enums.txt marked as non-exhaustive.
allow_new_variants() {
  jq --compact-output --rawfile list tests/semver-enums.txt --arg prefix "${1//-/_}::" '
    (.paths | with_entries(select(.value.kind == "enum") | {key: (.value.path | join("::")), value: .key})) as $ids
    | reduce ($list | split("\n")[] | select(startswith($prefix))) as $path
        (.; .index[$ids[$path] // error("the baseline has no enum \($path)")].attrs += ["non_exhaustive"])
  ' "$baseline/$1.json"
}

for package in "${packages[@]}"; do
  [[ -f $baseline/$package.json ]] || describe_baseline
done
describe . "$work/current"

failed=()
for package in "${packages[@]}"; do
  echo "== $package"
  allow_new_variants "$package" > "$work/promised.json"
  # Given JSON files, the tool does not skip unpublished crates. Given a release type, it ignores version numbers.
  "$checker" semver-checks --release-type minor --baseline-rustdoc "$work/promised.json" --current-rustdoc "$work/current/$package.json" ||
    failed+=("$package")
done
((${#failed[@]} == 0)) || { echo "FAILED against $1: ${failed[*]}" >&2; exit 1; }
