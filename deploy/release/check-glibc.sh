#!/usr/bin/env bash
# Fails if a program needs any shared library other than glibc 2.28, the version of RHEL 8.
#
# usage: deploy/release/check-glibc.sh PROGRAM
set -euo pipefail
(($# == 1)) || { echo 'usage: deploy/release/check-glibc.sh PROGRAM' >&2; exit 2; }
command -v objdump > /dev/null || { echo 'objdump is missing: install binutils' >&2; exit 1; }
program=$1
allowed=2.28

# The loader checks these references. They include requirements that no symbol has, such as GLIBC_ABI_DT_RELR, which sorts last.
headers=$(objdump --private-headers "$program")
versions=$(grep -oP ' GLIBC_\K\S+' <<< "$headers") || { echo "$program is not linked against glibc" >&2; exit 1; }

failed=0
while read -r version; do
  printf '%s\n' "$version" "$allowed" | sort --version-sort --check=quiet && continue
  symbols=$(objdump --dynamic-syms "$program" | awk -v version="(GLIBC_$version)" 'index($0, version) { printf " %s", $NF }')
  echo "$program needs glibc $version, which is later than $allowed:$symbols" >&2
  failed=1
done < <(sort --version-sort --unique <<< "$versions")

while read -r library; do
  case $library in
    libc.so.6 | libm.so.6 | libdl.so.2 | libpthread.so.0 | librt.so.1 | libutil.so.1 | ld-linux-*) ;;
    *) echo "$program needs $library, which is not part of glibc" >&2; failed=1 ;;
  esac
done < <(awk '$1 == "NEEDED" { print $2 }' <<< "$headers")
exit $failed
