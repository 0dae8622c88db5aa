#!/usr/bin/env bash
# Runs ruff and mypy on the Python files that ruff.toml does not exclude. Only tests may lack type annotations.
set -euo pipefail
cd "$(dirname "$0")/../.."
bin=${VENV:-.venv}/bin

blackbox=$(printf '%s:' tests/blackbox/[a-z]*/)

failed=0
"$bin/ruff" check --quiet || failed=1
# One run for each directory, since their modules share names.
files=$("$bin/ruff" check --show-files | grep '\.py$')
while read -r directory; do
  own=()
  while read -r file; do
    [[ ${file%/*} != "$directory" ]] || own+=("$file")
  done <<< "$files"
  annotations=--disallow-untyped-defs
  case ${directory#"$(pwd -P)"/}/ in
    tests/bench/ | tests/cluster/) ;;
    tests/*) annotations=--allow-untyped-defs ;;
  esac
  MYPYPATH=$directory:${blackbox}tests/cluster "$bin/mypy" --no-error-summary --cache-dir target/mypy --follow-imports silent \
    --ignore-missing-imports $annotations "${own[@]}" || failed=1
done < <(xargs -d '\n' dirname <<< "$files" | sort -u)
exit $failed
