#!/usr/bin/env bash
# Packs a built program and the pytest plugin as the wheel `norn-broker`. It replaces the earlier wheels in DIRECTORY.
#
# usage: deploy/release/wheel.sh PROGRAM DIRECTORY
set -euo pipefail
(($# == 2)) || { echo 'usage: deploy/release/wheel.sh PROGRAM DIRECTORY' >&2; exit 2; }
umask 022
program=$(realpath -e "$1")
mkdir -p "$2"
out=$(realpath "$2")
cd "$(dirname "$0")/../.."

# The wheel's tag promises this.
deploy/release/check-glibc.sh "$program"
platform=manylinux_2_28_$(uname -m)

version=$("$program" --version | cut -d ' ' -f 2)
if ! grep -qxF "version = \"$version\"" crates/norn/python/pyproject.toml; then
  echo "$program has version $version, but crates/norn/python/pyproject.toml has another" >&2
  exit 1
fi

tools=$(deploy/release/python-tools.sh wheel-tools setuptools==84.2.1 wheel==0.48.0)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

# setuptools writes into the source directory, and would pack what an earlier build has left there.
mkdir "$stage/source"
cp -R crates/norn/python/pyproject.toml crates/norn/python/norn_broker LICENSE "$stage/source"
"$tools/python" -m pip wheel --quiet --disable-pip-version-check --no-build-isolation --no-deps --wheel-dir "$stage" "$stage/source"
"$tools/wheel" unpack --dest "$stage" "$stage"/*.whl > /dev/null

name=norn_broker-$version
metadata=$stage/$name/$name.dist-info
# An installer puts the scripts beside the interpreter.
install -D -m 755 --strip "$program" "$stage/$name/$name.data/scripts/norn"
deploy/licenses.py > "$metadata/licenses/THIRD-PARTY-LICENSES"
sed -i "s/^Root-Is-Purelib: .*/Root-Is-Purelib: false/; s/^Tag: .*/Tag: py3-none-$platform/" "$metadata/WHEEL"

rm -f "$out"/norn_broker-*.whl
"$tools/wheel" pack --dest-dir "$out" "$stage/$name" > /dev/null
du -h "$out/$name-py3-none-$platform.whl"
