#!/usr/bin/env bash
# Builds the image from the program and the licences in a tarball of deploy/package.sh. Further arguments go to the engine's `build`.
# DOCKER names the engine, and BASE the base image.
#
# usage: deploy/release/image.sh TARBALL IMAGE [ARGUMENT...]
set -euo pipefail
(($# >= 2)) || { echo 'usage: deploy/release/image.sh TARBALL IMAGE [ARGUMENT...]' >&2; exit 2; }
tarball=$(realpath -e "$1")
cd "$(dirname "$0")/../.."
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT

cp -R deploy LICENSE "$context"
tar --extract --file "$tarball" --directory "$context" --transform 's|.*/||' --wildcards '*/bin/norn' '*/THIRD-PARTY-LICENSES'

base=${BASE:-debian:bookworm-slim}
# Only Docker's format has a HEALTHCHECK, and podman has another default.
BUILDAH_FORMAT=docker "${DOCKER:-docker}" build --build-arg "BUILDER=$base" --build-arg "BASE=$base" --build-arg BINARY=norn \
  --tag "$2" --file "$context/deploy/Dockerfile" "${@:3}" "$context"
