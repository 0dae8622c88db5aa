# Stands in for the tools that would change a machine. MACHINE is the directory of the one on which a block of the guide runs.
set -euo pipefail

sudo() {
  case "$*" in
    "apt install "*) dpkg-deb --extract "$3" "$MACHINE" ;;
    "install -g norn -m 640 -t $MACHINE/"*) install "${@:4}" ;;
    "find $MACHINE/"*) "$@" ;;
    "systemctl enable --now norn" | "systemctl start norn") start_unit ;;
    "systemctl kill --signal KILL norn") kill -KILL "$(cat "$MACHINE/pid")" ;;
    "systemctl stop norn") kill "$(cat "$MACHINE/pid")" 2> /dev/null || true; wait "$(cat "$MACHINE/pid")" || true ;;
    *) echo "no stand-in for: sudo $*" >&2; return 1 ;;
  esac
}

scp() {
  cp "$1" "$2" "$MACHINE/../${3/://}"
}

# The machine's directory is named after its address. Its disk is a mounted file system.
start_unit() {
  mkdir -p "$MACHINE/var/lib/norn/lost+found"
  sed -i -E "s,([=:])(/etc|/var/lib)/norn,\1$MACHINE\2/norn,; s,0\.0\.0\.0,${MACHINE##*/},g" "$MACHINE/etc/norn/server.properties"
  env -i $(sed -n "/^ExecStart=/ { s,ExecStart=, ,; s, /, $MACHINE/,gp }" "$MACHINE/usr/lib/systemd/system/norn.service") &>> "$MACHINE/log" &
  echo $! > "$MACHINE/pid"
}
