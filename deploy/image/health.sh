#!/bin/bash
# The image's HEALTHCHECK: succeeds if the container's node is ready. An argument names the node's HTTP port, as HOST:PORT.
# A node must never count as unhealthy for its settings. So it only has to listen if its HTTP port is closed or unknown here.

is_ready() {
  local address=${1/#0.0.0.0:/127.0.0.1:}
  address=${address/#\[::\]:/127.0.0.1:}
  # The node's certificate does not name this address, and the request has no secret.
  local get=(curl --silent --fail-with-body --globoff --insecure --noproxy '*' --max-time 4)
  "${get[@]}" "http://$address/readyz" || "${get[@]}" "https://$address/readyz"
}

# Sets `users` to those of the processes that are a node or will start one, and `port` to the HTTP port.
find_node() {
  local process words
  users=
  port=${NORN_HTTP_PORT:-${KAFKA_CFG_HTTP_PORT:-${KAFKA_HTTP_PORT:-9644}}}
  for process in /proc/[0-9]*; do
    mapfile -d '' words 2> /dev/null < "$process/cmdline" || continue
    [[ ${words[*]} =~ norn\ (serve|dev)|/docker/(run|launch) ]] || continue
    users+=" $(awk '$1 == "Uid:" { print $3 }' "$process/status") "
    [[ ! ${words[*]} =~ [\ =]http\.port=(-?[0-9]+) ]] || port=${BASH_REMATCH[1]}
  done
}

# Prints the addresses on which those users listen, in hexadecimal. Docker's name server listens on 127.0.0.11.
listening() {
  cat /proc/net/tcp* | awk -v users="$users" '$4 == "0A" && index(users, " " $8 " ") && $2 !~ /^0B00007F:/ { print $2 }'
}

# The kernel prints each four bytes of an address in reverse.
host_of() {
  if [[ $1 =~ ^0+$ ]]; then
    echo 127.0.0.1
  elif ((${#1} == 8)); then
    printf '%d.%d.%d.%d\n' "0x${1:6:2}" "0x${1:4:2}" "0x${1:2:2}" "0x${1:0:2}"
  else
    sed -E 's/(..)(..)(..)(..)/\4\3:\2\1:/g; s/(.*):/[\1]/' <<< "$1"
  fi
}

check_container() {
  local sockets socket
  find_node
  if [[ -z $users ]]; then
    echo 'this container runs no node'
    return 0
  fi

  sockets=$(listening)
  for socket in $sockets; do
    if [[ $((16#${socket#*:})) == "$port" ]]; then
      is_ready "$(host_of "${socket%:*}"):$port"
      return
    fi
  done
  # A node binds its HTTP port before all others.
  [[ -n $sockets ]]
}

# Engines know only the statuses 0 and 1.
if (($#)); then
  is_ready "$1" || exit 1
else
  check_container || exit 1
fi
