#!/usr/bin/env bash
# Tests the image with BINARY in it. Further arguments go to pytest. The engine has no network, so this first installs the clients.
set -euo pipefail
binary=$(realpath "${1:?usage: tests/image/run.sh BINARY [ARGUMENT...]}")
cd "$(dirname "$0")/../.."
tools=$PWD/target/image
mkdir -p "$tools"
command -v go > /dev/null || { echo 'Install Go, which the test of Testcontainers for Go needs.' >&2; exit 1; }

if ! cmp -s {tests/image,"$tools"}/requirements.txt; then
  rm -rf "$tools/python"
  .venv/bin/python -m pip install --quiet --disable-pip-version-check --target "$tools/python" -r tests/image/requirements.txt
  cp tests/image/requirements.txt "$tools"
fi
if ! cmp -s {tests/image/java,"$tools"}/pom.xml; then
  rm -rf "$tools/java"
  mvn -q -B -f tests/image/java/pom.xml org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies -DoutputDirectory="$tools/java"
  cp tests/image/java/pom.xml "$tools"
fi
# Without optimisation, the dependencies compile sooner.
CGO_ENABLED=0 go build -C tests/image/go -buildvcs=false -gcflags 'all=-N -l' -o "$tools/start-kafka"

sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
exec $sudo env PATH="$PATH" PYTHONPATH="$tools/python" PYTHONDONTWRITEBYTECODE=1 NORN_TEST_BINARY="$binary" \
  tests/image/engine.sh "$tools" .venv/bin/python -m pytest -q -p no:cacheprovider tests/image "${@:2}"
