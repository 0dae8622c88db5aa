#!/usr/bin/env bash
# Cargo's RUSTDOC for `make lint-docs`: turns the command for a library's doctests into one that documents it, with warnings denied.
# `cargo test --doc` passes the libraries that the tests have built, whereas `cargo doc` would check every dependency again.
set -euo pipefail

arguments=()
while (($#)); do
  case $1 in
    --test) ;;
    --test-args | --test-run-directory) shift ;;
    *) arguments+=("$1") ;;
  esac
  shift
done
exec rustdoc "${arguments[@]}" -D warnings --out-dir "$(dirname "$0")/../../target/lint-docs"
