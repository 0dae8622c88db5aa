#!/usr/bin/env bash
# Packs a built program: a tarball, a Debian package, and the debug symbols that both leave out.
#
# usage: deploy/package.sh PROGRAM DIRECTORY
set -euo pipefail
(($# == 2)) || { echo 'usage: deploy/package.sh PROGRAM DIRECTORY' >&2; exit 2; }
for tool in objcopy:binutils objdump:binutils dpkg-deb:dpkg tar:tar python3:python3 "${CARGO:-cargo}:Rust"; do
  command -v "${tool%:*}" > /dev/null || { echo "${tool%:*} is missing: install ${tool#*:}" >&2; exit 1; }
done
umask 022
program=$(realpath -e "$1")
mkdir -p "$2"
out=$(realpath "$2")
cd "$(dirname "$0")/.."
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

version=$("$program" --version | cut -d ' ' -f 2)
name=norn-$version-linux-$(uname -m)

# Lays out the files that both packages have below the prefix $1. The unit starts the program from the prefix $2.
install_tree() {
  install -D -m 755 "$stage/norn" "$1/bin/norn"
  install -D -m 644 -t "$1/share/doc/norn" LICENSE "$stage/THIRD-PARTY-LICENSES" ./*.md
  cp -R docs "$1/share/doc/norn/"
  rm -r "$1/share/doc/norn/docs/examples"
  install -D -m 644 -t "$1/share/norn" deploy/{server,single-node}.properties deploy/{grafana-dashboard.json,prometheus-rules.yml}
  mkdir -p "$1"/{lib/systemd/system,share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}}
  sed "s|^ExecStart=/usr/local|ExecStart=$2|" deploy/norn.service > "$1/lib/systemd/system/norn.service"
  "$program" completions bash > "$1/share/bash-completion/completions/norn"
  "$program" completions zsh > "$1/share/zsh/vendor-completions/_norn"
  "$program" completions fish > "$1/share/fish/vendor_completions.d/norn.fish"
}

deploy/licenses.py > "$stage/THIRD-PARTY-LICENSES"
objcopy --only-keep-debug "$program" "$out/$name.debug"
objcopy --strip-all --add-gnu-debuglink="$out/$name.debug" "$program" "$stage/norn"

install_tree "$stage/$name" /usr/local
tar --create --gzip --owner 0 --group 0 --sort name --file "$out/$name.tar.gz" --directory "$stage" "$name"

root=$stage/deb
architecture=$(dpkg --print-architecture)
libc=$(objdump --dynamic-syms "$program" | grep -oP 'GLIBC_\K[0-9.]+' | sort --version-sort | tail -n 1)
# The portable build contains OpenSSL. Others use the system's.
openssl=$(objdump --private-headers "$program" | sed -n 's/^ *NEEDED *libcrypto\.so\.\([0-9]*\)$/ libssl\1,/p')
install_tree "$root/usr" /usr
# The settings may get secrets. postinst gives the file to the group of the node.
install -D -m 640 deploy/single-node.properties "$root/etc/norn/server.properties"
install -D -m 755 -t "$root/DEBIAN" deploy/debian/{postinst,prerm,postrm}
echo /etc/norn/server.properties > "$root/DEBIAN/conffiles"
sed -e "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@LIBC@/$libc/; s/@OPENSSL@/$openssl/" \
  -e "s/@SIZE@/$(du -sk "$root" | cut -f 1)/" deploy/debian/control > "$root/DEBIAN/control"
deb=norn_${version}_$architecture.deb
dpkg-deb --build --root-owner-group -Zgzip -z6 "$root" "$out/$deb" > /dev/null

cd "$out"
sha256sum "$name.tar.gz" "$deb" "$name.debug" > SHA256SUMS
du -h "$out"/{"$name.tar.gz","$deb","$name.debug"}
