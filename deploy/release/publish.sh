#!/usr/bin/env bash
# Publishes the files of both architectures in DIRECTORY: the images to a registry, the wheels to PyPI, and all packages as a
# release on GitHub. docker and gh must be logged in. twine takes a token from TWINE_PASSWORD, or from the identity of a workflow.
# After a failure, run it again: the release on GitHub comes last, and the other steps can be repeated.
#
# usage: deploy/release/publish.sh TAG DIRECTORY IMAGE_REPOSITORY
set -euo pipefail
(($# == 3)) || { echo 'usage: deploy/release/publish.sh TAG DIRECTORY IMAGE_REPOSITORY' >&2; exit 2; }
tag=$1
version=${tag#v}
out=$(realpath -e "$2")
# Registries accept only lower case.
repository=${3,,}
cd "$(dirname "$0")/../.."
deploy/release/check-version.sh "$tag"

wheels=()
packages=()
archives=()
for pair in x86_64:amd64 aarch64:arm64; do
  machine=${pair%:*}
  wheels+=("norn_broker-$version-py3-none-manylinux_2_28_$machine.whl")
  packages+=("norn-$version-linux-$machine".{tar.gz,debug} "norn_${version}_${pair#*:}.deb")
  archives+=("image-$machine.tar")
done
# Nothing is published unless all files exist.
(cd "$out" && ls "${archives[@]}" > /dev/null && sha256sum "${wheels[@]}" "${packages[@]}" > SHA256SUMS)
twine=$(command -v twine || echo "$(deploy/release/python-tools.sh twine twine==7.0.0)/twine")
"$twine" check "${wheels[@]/#/$out/}"

images=()
for machine in x86_64 aarch64; do
  docker load --input "$out/image-$machine.tar"
  docker tag "norn:$machine" "$repository:$version-$machine"
  docker push "$repository:$version-$machine"
  images+=("$repository:$version-$machine")
done
docker buildx imagetools create --tag "$repository:$version" --tag "$repository:latest" "${images[@]}"

"$twine" upload --non-interactive --skip-existing "${wheels[@]/#/$out/}"

awk -v heading="## $version" '/^## / { is_in_section = $0 == heading; next } is_in_section' CHANGELOG.md > "$out/notes.md"
gh release create "$tag" --verify-tag --title "Norn $version" --notes-file "$out/notes.md" \
  "${wheels[@]/#/$out/}" "${packages[@]/#/$out/}" "$out/SHA256SUMS"
