#!/usr/bin/env bash
# Installs what the tests drive: Python clients into .venv, the Java client by Maven, the chart library by npm, and by apt kcat, curl, a browser
# and the tools for link faults. Installs only what is missing.
set -euo pipefail
cd "$(dirname "$0")/../.."

stamp=.venv/requirements.sum
want=$(cat .python-version tests/requirements.txt | sha256sum | cut -d' ' -f1)
if [ "$(cat $stamp 2>/dev/null)" != "$want" ]; then
  python3 -m venv --clear .venv
  .venv/bin/pip install --quiet --disable-pip-version-check -r tests/requirements.txt
  echo "$want" > $stamp
fi

packages=()
for pair in kcat:kcat curl:curl chromium:chromium chromedriver:chromium-driver tc:iproute2 nft:nftables; do
  PATH=$PATH:/usr/sbin command -v "${pair%:*}" > /dev/null || packages+=("${pair#*:}")
done
if [[ ${packages[*]} == *chromium* ]] && grep -qsx ID=ubuntu /etc/os-release; then
  echo "Ubuntu's packages of Chromium are stubs for a snap. Install a browser as /usr/bin/chromium, and its driver as /usr/bin/chromedriver." >&2
  exit 1
fi
if ((${#packages[@]})); then
  sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
  $sudo apt-get update -qq
  $sudo apt-get install -y -qq --no-install-recommends "${packages[@]}"
fi

sim/chart.sh

jar=tests/java/target/norn-java-tests.jar
if [ ! -e "$jar" ] || [ -n "$(find tests/java/pom.xml tests/java/src -newer "$jar" -print -quit)" ]; then
  # Maven would leave earlier versions of the libraries on the class path.
  rm -rf tests/java/target/libs
  mvn -q -B -f tests/java/pom.xml package
fi
