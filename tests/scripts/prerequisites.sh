#!/usr/bin/env bash
# Names all programs that a half of the checks needs and cannot install. tests/scripts/tools.sh installs the others.
#
# usage: tests/scripts/prerequisites.sh [test|test-ci]
set -uo pipefail

missing=()
need() { # WHAT COMMAND...
  "${@:2}" &> /dev/null || missing+=("$1")
}
can_install() {
  command -v apt-get && { [ "$(id -u)" = 0 ] || command -v sudo; }
}
has_version() { # LEAST COMMAND...
  [[ $("${@:2}") =~ [0-9]+(\.[0-9]+)* ]] && printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort -C -V
}

for_test() {
  need 'Rust with cargo (https://rustup.rs)' "${CARGO:-cargo}" --version
  need 'a C compiler (Debian: build-essential)' cc --version
  need 'pkg-config and the headers of OpenSSL 3.0 or later (Debian: pkg-config libssl-dev)' pkg-config --atleast-version 3 openssl
  [[ -z ${NORN_TEST_GATE:-} ]] || need 'clippy, since NORN_TEST_GATE is set (rustup component add clippy)' clippy-driver --version
}
for_test_ci() {
  need 'Rust with cargo (https://rustup.rs)' "${CARGO:-cargo}" --version
  need 'rustfmt (rustup component add rustfmt)' rustfmt --version
  need 'clippy (rustup component add clippy)' clippy-driver --version
  need 'GCC 16 or later' has_version 16 gcc -dumpfullversion
  need 'git' git --version
  need 'patch' patch --version
  need 'dpkg-deb (Debian: dpkg)' dpkg-deb --version
  need 'openssl' openssl version
  need 'Python 3.14 or later with venv' python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 14))'
  need 'a JDK, 25 or later' has_version 25 javac -version
  need 'Maven 3.10 or later' has_version 3.10 mvn --version
  need 'Node.js 26 or later' has_version 26 node --version
  need 'npm' command -v npm
  if ! can_install &> /dev/null; then
    for program in kcat chromium chromedriver tc nft; do
      PATH=$PATH:/usr/sbin need "$program (it would be installed with apt-get and sudo)" command -v "$program"
    done
  fi
}

case ${1:-test-ci} in
  test) for_test ;;
  test-ci) for_test_ci ;;
  *) echo 'usage: tests/scripts/prerequisites.sh [test|test-ci]' >&2; exit 2 ;;
esac

if ((${#missing[@]})); then
  echo 'Install these first:' >&2
  printf '  %s\n' "${missing[@]}" >&2
  exit 1
fi
