#!/usr/bin/env bash
# Fails unless a tag, such as v0.6.0, names the version of the workspace and of the Python package, and a section of the changelog.
#
# usage: deploy/release/check-version.sh TAG
set -euo pipefail
[[ $# == 1 && $1 == v* ]] || { echo 'usage: deploy/release/check-version.sh vVERSION' >&2; exit 2; }
cd "$(dirname "$0")/../.."
version=${1#v}

require() {
  grep -qxF "$2" "$1" || { echo "$1 lacks the line: $2" >&2; exit 1; }
}
require Cargo.toml "version = \"$version\""
require crates/norn/python/pyproject.toml "version = \"$version\""
require CHANGELOG.md "## $version"
