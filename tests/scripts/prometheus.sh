#!/usr/bin/env bash
# Prints the path of Debian's Prometheus, after unpacking it into DIRECTORY if it is not there yet. Installing the package would start
# a service.
set -euo pipefail
directory=$(realpath -m "${1:?usage: tests/scripts/prometheus.sh DIRECTORY}")
program=$directory/usr/bin/prometheus

if [ ! -x "$program" ]; then
  mkdir -p "$directory"
  cd "$directory"
  sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  { apt-get download -qq prometheus || { $sudo apt-get update -qq && apt-get download -qq prometheus; }; } >&2
  dpkg-deb --extract prometheus_*.deb .
  rm prometheus_*.deb
fi
echo "$program"
