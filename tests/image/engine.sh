#!/usr/bin/env bash
# Runs a command beside a container engine of its own: podman, with Docker's API on a private socket. Needs root, on Debian or Ubuntu.
# Both share a new network namespace, so published ports are reachable only from there, and nothing can be downloaded.
# The command gets DOCKER_HOST, and the name of a base image in NORN_TEST_BASE_IMAGE. DIRECTORY keeps that base, and the engine's log.
set -euo pipefail
PATH=$PATH:/usr/sbin

install_engine() {
  local packages=(podman runc netavark aardvark-dns iptables iproute2 mmdebstrap)
  dpkg -s "${packages[@]}" > /dev/null 2>&1 && return
  apt-get update -qq
  apt-get install -y -qq --no-install-recommends "${packages[@]}"
}

# The base is this machine's distribution, so that it has the C library of a binary that was built here.
make_base() (
  . /etc/os-release
  sources=/etc/apt/sources.list.d/$ID.sources
  [[ -f $sources ]] || sources=/etc/apt/sources.list
  mmdebstrap --quiet --variant=apt --include=ca-certificates,curl,netcat-openbsd,passwd "$VERSION_CODENAME" "$directory/part.tar" "$sources"
  mv "$directory/part.tar" "$directory/base.tar"
)

configure() {
  export CONTAINERS_CONF=$state/containers.conf CONTAINERS_STORAGE_CONF=$state/storage.conf DOCKER_HOST=unix://$state/socket
  # crun refuses hybrid cgroups, and podman's default limits exceed those of a small machine.
  cat > "$CONTAINERS_CONF" << END
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "$state/tmp"
[network]
network_backend = "netavark"
network_config_dir = "$state/networks"
END
  printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/root"\nrunroot = "%s/run"\n' "$state" "$state" > "$CONTAINERS_STORAGE_CONF"
  # Testcontainers would pull images for its reaper and its checks.
  export TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_CHECKS_DISABLE=true
  export TESTCONTAINERS_CONNECTION_MODE=docker_host TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1
  export NORN_TEST_BASE_IMAGE=localhost/base
}

if [[ ${1:-} != --inside ]]; then
  (($# > 1)) || { echo 'usage: tests/image/engine.sh DIRECTORY COMMAND...' >&2; exit 2; }
  directory=$1
  mkdir -p "$directory"
  install_engine >&2
  [[ -f $directory/base.tar ]] || make_base
  # The paths of sockets must be short. The engine's mounts end with their namespace.
  state=$(mktemp -d /tmp/norn-engine.XXXXXX)
  trap 'rm -rf "$state"' EXIT
  unshare --net --mount "$0" --inside "$state" "$@"
  exit
fi

state=$2
directory=$3
shift 3
ip link set lo up
configure
podman import --quiet "$directory/base.tar" "$NORN_TEST_BASE_IMAGE" > /dev/null
podman system service --time 0 "$DOCKER_HOST" 2> "$directory/engine.log" &
service=$!
trap 'podman rm --all --force --time 0 > /dev/null || true; kill $service; wait $service || true' EXIT
timeout 60 sh -c 'until [ -S "$0" ]; do sleep 0.1; done' "$state/socket"
"$@"
