#!/usr/bin/env bash
# Installs packages from PyPI into the virtual environment target/NAME, unless it has them, and prints the directory of their programs.
#
# usage: deploy/release/python-tools.sh NAME REQUIREMENT...
set -euo pipefail
(($# >= 2)) || { echo 'usage: deploy/release/python-tools.sh NAME REQUIREMENT...' >&2; exit 2; }
cd "$(dirname "$0")/../.."

venv=$PWD/target/${1:?}
requirements=("${@:2}")
if [[ $(cat "$venv/installed" 2> /dev/null) != "${requirements[*]}" ]]; then
  python3 -m venv --clear "$venv" >&2
  "$venv/bin/python" -m pip install --quiet --disable-pip-version-check "${requirements[@]}" >&2
  echo "${requirements[*]}" > "$venv/installed"
fi
echo "$venv/bin"
