#!/usr/bin/env bash
# Prints the path of a MinIO server: $MINIO, or conda-forge's build, which it installs into DIRECTORY if it is not there yet.
set -euo pipefail
directory=$(realpath -m "${1:?usage: tests/scripts/minio.sh DIRECTORY}")

if [[ -z ${MINIO:-} && ! -x $directory/bin/minio ]]; then
  installer=$(command -v micromamba || command -v conda) || { echo 'Install micromamba, or set MINIO to the path of a MinIO server.' >&2; exit 1; }
  "$installer" create --quiet --yes --prefix "$directory" --override-channels -c conda-forge minio-server=2025.01.20 >&2
fi
echo "${MINIO:-$directory/bin/minio}"
