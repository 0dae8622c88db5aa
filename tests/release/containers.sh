#!/usr/bin/env bash
# The smoke tests of the image, and of the Debian package, which is installed in a container of that image. DOCKER names the engine.
#
# usage: tests/release/containers.sh IMAGE DEB
set -euo pipefail
(($# == 2)) || { echo 'usage: tests/release/containers.sh IMAGE DEB' >&2; exit 2; }
image=$1
deb=$(realpath -e "$2")
docker=${DOCKER:-docker}
START_TIMEOUT_S=60

# With its default command, the image becomes healthy, serves a record and shuts down cleanly.
container=$("$docker" run --detach --network none --env NORN_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:9092 "$image")
trap '(($? == 0)) || "$docker" logs --tail 50 "$container" >&2; "$docker" rm --force --volumes "$container" > /dev/null' EXIT
deadline=$((SECONDS + START_TIMEOUT_S))
until "$docker" exec "$container" /usr/local/lib/norn/health.sh 127.0.0.1:9644 > /dev/null; do
  ((SECONDS < deadline)) || { echo "FAILED: the container is not ready after $START_TIMEOUT_S s" >&2; exit 1; }
  sleep 0.5
done
"$docker" exec "$container" bash -c 'echo tea | norn topic produce orders && norn topic consume orders -e | grep -x tea'
"$docker" stop -t 120 "$container" > /dev/null
status=$("$docker" inspect --format '{{.State.ExitCode}}' "$container")
((status == 0)) || { echo "FAILED: the container has exited with status $status" >&2; exit 1; }

run=("$docker" run --rm --network none --volume "$(realpath "$(dirname "$0")/program.sh"):/program.sh:ro" --entrypoint bash)
"${run[@]}" "$image" /program.sh /usr/local/bin/norn

# Without the image's user, the package has to create its own.
"${run[@]}" --user 0 --volume "$deb:/norn.deb:ro" "$image" -ec \
  'userdel norn; dpkg --install /norn.deb; runuser -u norn -- /program.sh /usr/bin/norn; dpkg --purge norn'
