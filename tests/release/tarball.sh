#!/usr/bin/env bash
# Unpacks a tarball of deploy/package.sh, and runs the smoke test of its program.
#
# usage: tests/release/tarball.sh TARBALL
set -euo pipefail
(($# == 1)) || { echo 'usage: tests/release/tarball.sh TARBALL' >&2; exit 2; }
root=$(dirname "$0")/../..
prefix=$(mktemp -d)
trap 'rm -rf "$prefix"' EXIT

tar --extract --file "$1" --strip-components 1 --directory "$prefix"
"$root/deploy/release/check-glibc.sh" "$prefix/bin/norn"
"$root/tests/release/program.sh" "$prefix/bin/norn"
