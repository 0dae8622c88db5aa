#!/usr/bin/env bash
# Prints the path of a Rust tool in the given version, such as 0.5 or 0.5.2. Installs the tool in target/NAME if PATH does not have that version.
#
# usage: tests/scripts/install-tool.sh NAME VERSION [OPTIONS OF CARGO INSTALL...]
set -euo pipefail
(($# >= 2)) || { echo 'usage: tests/scripts/install-tool.sh NAME VERSION [OPTIONS OF CARGO INSTALL...]' >&2; exit 2; }
cd "$(dirname "$0")/../.."

name=$1
version=$2
prefix=$PWD/target/${name:?}
PATH=$prefix/bin:$PATH

# A prebuilt tool takes seconds to install, and compiling it takes minutes.
install_prebuilt() {
  command -v micromamba > /dev/null && micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "$name=$version"
}

if [[ $("$name" --version 2> /dev/null) != *[\ v]"$version"?(.*) ]]; then
  rm -rf "$prefix"
  install_prebuilt >&2 || "${CARGO:-cargo}" install --locked --root "$prefix" --version "=$version" "${@:3}" "$name" >&2
fi
command -v "$name"
