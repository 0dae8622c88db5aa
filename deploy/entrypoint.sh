#!/bin/sh
# Runs Norn with the image's defaults. As ENV of the image, they would override the KAFKA_* variables of a Compose file.
set -ef
command=$1

# Only a node's start warns. Other commands, such as a health check, also pass through this script.
warn() {
  [ "$command" != serve ] || printf 'warning: %s\n' "$*" >&2
}

# Ends a node's start with the exit status of invalid settings.
refuse() {
  [ "$command" = serve ] && [ -z "$has_help_flag" ] || return 0
  printf 'error: %s\n' "$*" >&2
  exit 2
}

read_arguments() {
  settings_file=$NORN_CONFIG
  is_file_mounted=
  has_directory_flag=
  has_help_flag=
  node_flag=
  previous=
  for argument; do
    case $previous in --config | --set | --node-id) argument=$previous=$argument ;; esac
    case $argument in
      --config=*) settings_file=${argument#*=} ;;
      --set=log.dirs=* | --set=log.dir=*) has_directory_flag=yes ;;
      --node-id=* | --set=node.id=* | --set=broker.id=*) node_flag=${argument##*=} ;;
      -h | --help) has_help_flag=yes ;;
    esac
    previous=$argument
  done
}

# Finds a mounted settings file, in the directories of Kafka's images and in Norn's own. The file may ask for TLS or logins, so a
# node does not start without it.
find_settings_file() {
  choice="set NORN_CONFIG to the file to use, or to /dev/null for none"
  for directory in /mnt/shared/config /bitnami/kafka/config /opt/bitnami/kafka/config /etc/norn; do
    candidate=$directory/server.properties
    if [ -n "$settings_file" ]; then
      [ ! -e "$candidate" ] || cmp -s "$settings_file" "$candidate" || refuse "both $settings_file and $candidate exist: $choice"
    elif [ -e "$candidate" ]; then
      settings_file=$candidate
      # A file in Norn's directory may also serve outside of containers.
      [ "$directory" = /etc/norn ] || is_file_mounted=yes
      export NORN_CONFIG="$settings_file"
    elif [ -L "$candidate" ]; then
      refuse "$candidate links to no file: mount its target too, or $choice"
    elif [ -d "$directory" ] && [ ! -x "$directory" ]; then
      refuse "$directory may hold settings, but belongs to user $(stat -c %u "$directory"): let user $(id -u) read it, or $choice"
    fi
  done
  [ -z "$settings_file" ] || return 0

  # Kafka's images overwrite or ignore the files here, so such a file may be a leftover.
  for directory in /etc/kafka /etc/kafka/docker /etc/kafka/kraft /opt/kafka/config /opt/kafka/config/kraft \
    /opt/bitnami/kafka/config/kraft; do
    candidate=$directory/server.properties
    if [ ! -e "$candidate" ]; then
      continue
    elif may_ask_for_security "$candidate"; then
      refuse "$candidate is not read, although it may ask for TLS, logins or ACLs: $choice"
    else
      warn "$candidate is not read: set NORN_CONFIG to this path to use it"
    fi
  done
}

# Whether a file is unreadable, or has a secured listener or another security setting.
may_ask_for_security() {
  [ ! -r "$1" ] || tr -d '\000' < "$1" | tr '\r' '\n' |
    LC_ALL=C grep -aEiq '^[^#!]*((ssl|sasl_plaintext)://|authorizer\.class\.name|sasl\.(enabled|jaas)|ssl\.keystore\.)'
}

# Prints a setting of the file, which has properties or TOML. Without zeros and byte order marks, UTF-16 reads as ASCII.
from_file() {
  [ -f "$settings_file" ] && [ -r "$settings_file" ] || return 0
  tr -d '\000\376\377"'"'" < "$settings_file" | tr '\r' '\n' | LC_ALL=C awk -v name="$1" '
    { sub(/^[^!-~]+/, "") }
    /^$/ || /^[#!]/ { next }
    { $0 = continued $0; continued = "" }
    sub(/\\$/, "") || /= *\[[^]]*$/ { continued = $0; next }
    /^\[/ { table = substr($0, 2, index($0, "]") - 2) "."; next }
    match($0, /[ \t=:]+/) && table substr($0, 1, RSTART - 1) == name { value = substr($0, RSTART + RLENGTH) }
    END { sub(/[ \t]+#.*/, "", value); gsub(/^\[|\][ \t]*$/, "", value); print value }'
}

# Prints the first of these variables that is set. With _FILE at its end, a variable names a file with the value.
from_variables() {
  for name; do
    file=$(printenv "${name}_FILE" || true)
    if { [ -n "$file" ] && grep -s '[^[:space:]]' "$file"; } || printenv "$name" | grep '[^[:space:]]'; then
      return
    fi
  done
}

# Prints metadata.log.dir if this node is a dedicated controller.
controller_directory() {
  roles=$(from_variables NORN_PROCESS_ROLES KAFKA_CFG_PROCESS_ROLES KAFKA_PROCESS_ROLES)
  case ${roles:-$(from_file process.roles)} in '' | *broker*) return ;; esac
  from_variables NORN_METADATA_LOG_DIR KAFKA_CFG_METADATA_LOG_DIR KAFKA_METADATA_LOG_DIR | grep . || from_file metadata.log.dir
}

# Prints the data directories that the settings name, one on each line.
stated_directories() {
  list=${NORN_LOG_DIR:-$(from_variables KAFKA_CFG_LOG_DIRS KAFKA_LOG_DIRS)}
  list=${list:-$(from_file log.dirs)}
  list=${list:-$(from_variables KAFKA_CFG_LOG_DIR KAFKA_LOG_DIR)}
  list=${list:-$(from_file log.dir)}
  list=${list:-$(controller_directory)}
  printf '%s\n' "$list" | tr , '\n' | sed 's/^[[:space:]]*//; s/[[:space:]/\\]*$//; /^$/d'
}

# Prints the mount point at or above a directory, and fails if there is none.
volume_of() {
  mount=$(realpath -m -- "$1")
  while [ -n "$mount" ]; do
    if mountpoint -q "$mount"; then
      echo "$mount"
      return
    fi
    mount=${mount%/*}
  done
  return 1
}

# Whether the user has mounted /data. Otherwise it is an anonymous volume, which engines name with 64 hexadecimal digits.
is_data_mounted() {
  awk '$5 == "/data" { print $4 }' /proc/self/mountinfo | grep -Eqv '[0-9a-f]{64}'
}

# Prints the first stated directory that a new container would still have. A placeholder or an escape may stand for such a one.
stated_on_volume() {
  printf '%s\n' "$stated" | while read -r directory; do
    case $directory in
      '') continue ;;
      [!/]* | *[\$\\]*) ;;
      *) volume_of "$directory" > /dev/null || continue ;;
    esac
    printf '%s\n' "$directory"
    break
  done
}

# A Compose file for Kafka often mounts a volume at or above its image's default directory, and sets no variable for it.
# Prints the directory on such a volume that has a node's data, or else the first one.
usual_on_volume() {
  first=
  for directory in $(cat /usr/local/share/norn/kafka-directories); do
    volume=$(volume_of "$directory") && [ "$volume" != /tmp ] || continue
    first=${first:-$directory}
    # The volume may have been mounted at another of these places before.
    first_with_data "$directory" "$volume" "$volume/data" "$volume/kafka/data" && return
  done
  echo "$first"
}

first_with_data() {
  for candidate; do
    if [ -e "$candidate/meta.properties" ]; then
      echo "$candidate"
      return
    fi
  done
  return 1
}

# Whether this user can write to a directory, or create it.
is_writable() {
  nearest=$1
  while [ ! -e "$nearest" ] && [ "$nearest" != . ]; do
    nearest=$(dirname -- "$nearest")
  done
  [ -w "$nearest" ]
}

# The node's data is in /data, while its user expects it in $1. `docker compose down` would drop an anonymous volume with all records.
warn_of_unused_volume() {
  if is_data_mounted; then
    warn "$1 is not used, since the volume at /data has this node's data: set NORN_LOG_DIRS to choose the directory"
  elif [ -e "$1/meta.properties" ]; then
    warn "$1 is not used, although it holds a node's data. This node runs in /data, an anonymous volume that is lost with the" \
      "container: set NORN_LOG_DIRS to choose the directory. After an interrupted move, empty $1 and repeat the move."
  else
    warn "$1 stays empty, since this node's data is in /data, an anonymous volume that is lost with the container." \
      "Stop the container, and move the data: docker run --rm --user 0 --volumes-from CONTAINER --entrypoint sh IMAGE" \
      "-c 'mkdir -p $1 && cp -a /data/. $1 && sync && rm /data/meta.properties'." \
      "Or set NORN_LOG_DIRS: to /data to go on there, or to $1 to start empty."
  fi
}

# Whether the directory is stated as for Kafka's images. Other sources, such as a file that also serves outside of containers, may
# rely on the image's default to override them.
is_stated_for_image() {
  [ -n "$KAFKA_LOG_DIRS$KAFKA_LOG_DIR$KAFKA_CFG_LOG_DIRS$KAFKA_CFG_LOG_DIR" ] ||
    { [ -n "$is_file_mounted" ] && [ -n "$(from_file log.dirs)$(from_file log.dir)" ]; }
}

# Prints why the default directory is safer than the stated one, if it is.
objection() {
  if [ -e "$default/meta.properties" ]; then
    echo "$default holds a node's data"
  elif [ -z "$durable" ] && { [ -n "$usual" ] || is_data_mounted; }; then
    echo "$first_stated is on no volume, while $default is on one"
  elif [ -z "$durable" ] && ! is_writable "$first_stated"; then
    echo "user $(id -u) may not write to $first_stated"
  fi
}

# Prints the default for log.dirs, or nothing if the settings decide.
data_directory() {
  first_stated=$(printf '%s\n' "$stated" | head -n 1)
  durable=$(stated_on_volume)
  usual=$(usual_on_volume)
  default=${usual:-$(first_with_data /data/data /data/kafka/data || echo /data)}

  if [ -e /data/meta.properties ]; then
    if [ -e "$first_stated/meta.properties" ] && printf '%s\n' "$stated" | grep -qxF /data; then
      return
    fi
    # A node that has its data here must not start empty elsewhere.
    case ${durable:-$usual} in
      '' | /data | /data/*) [ -z "$stated" ] || warn "$first_stated is not used, since /data has this node's data" ;;
      *) warn_of_unused_volume "${durable:-$usual}" ;;
    esac
    echo /data
  elif [ -z "$stated" ]; then
    echo "$default"
  elif [ "$first_stated" != "$default" ]; then
    reason=$(objection)
    if [ -z "$reason" ]; then
      return
    elif is_stated_for_image || [ -e "$first_stated/meta.properties" ]; then
      warn "this node uses $first_stated as its settings say, but $reason: set NORN_LOG_DIRS to choose the directory"
    else
      warn "this node uses $default and not $first_stated, since $reason: set NORN_LOG_DIRS to choose the directory"
      echo "$default"
    fi
  fi
}

node_id() {
  id=${node_flag:-$(from_variables NORN_NODE_ID KAFKA_CFG_NODE_ID KAFKA_NODE_ID)}
  id=${id:-$(from_file node.id)}
  id=${id:-$(from_variables NORN_BROKER_ID KAFKA_CFG_BROKER_ID KAFKA_BROKER_ID)}
  id=${id:-$(from_file broker.id)}
  printf '%s' "${id:-1}" | tr -d '[:space:]'
}

# Prints the usual places of a node's data, one on each line.
known_directories() {
  printf '%s\n' /data /data/data /data/kafka/data "$stated"
  for directory in $(cat /usr/local/share/norn/kafka-directories); do
    echo "$directory"
    volume=$(volume_of "$directory") || continue
    printf '%s\n' "$volume" "$volume/data" "$volume/kafka/data"
  done
}

# Prints the first of those places in which Norn has stored data of this node. Kafka's own files and other nodes do not count.
directory_with_own_data() {
  node=$(node_id)
  known_directories | while read -r directory; do
    meta=$directory/meta.properties
    if [ -n "$directory" ] && grep -qs '^norn\.format\.version=' "$meta" && grep -qsxF "node.id=$node" "$meta"; then
      printf '%s\n' "$directory"
      break
    fi
  done
}

# Ends a start whose data directories $1, one on each line, are all new, while this node has data elsewhere.
refuse_empty_start() {
  [ "$command" = serve ] || return 0
  # A placeholder or an escape may stand for the directory with the data.
  case $1 in *[\$\\]*) return 0 ;; esac
  used=$(printf '%s\n' "$1" | while read -r directory; do first_with_data "$directory" || true; done)
  [ -z "$used" ] || return 0
  own=$(directory_with_own_data)
  [ -n "$own" ] || return 0

  empty=$(printf '%s\n' "$1" | head -n 1)
  refuse "this node would start without its topics: its data is in $own, and $empty is empty." \
    "Set NORN_LOG_DIRS to $own to keep using the data, or move all files of $own, including the hidden ones, to $empty." \
    "To start empty, set NORN_LOG_DIRS to $empty."
}

checked_data_directory() {
  # In Bitnami's image this is the directory of the server's own log, so Norn ignores it.
  if env | grep -q '^KAFKA_CFG_'; then
    unset KAFKA_LOG_DIR
  fi
  stated=$(stated_directories)
  chosen=$(data_directory)
  refuse_empty_start "${chosen:-$stated}"
  printf '%s\n' "$chosen"
}

# Prints the default for listeners, or nothing if the settings decide.
default_listeners() {
  if [ -n "$(from_variables KAFKA_LISTENERS KAFKA_CFG_LISTENERS KAFKA_ADVERTISED_LISTENERS KAFKA_CFG_ADVERTISED_LISTENERS)" ] ||
    [ -n "$(from_file listeners)$(from_file host.name)$(from_file port)" ]; then
    return
  fi
  # Only the node can read a pipe, which may name listeners too.
  [ ! -p "$settings_file" ] || return 0
  echo PLAINTEXT://:9092
}

case $command in
  # Kafka's images have no entry point, so Testcontainers and Compose files give a whole command line.
  */* | sh | bash | env | sleep | tail | curl | nc | norn | kafka-* | zookeeper-server-start*) exec "$@" ;;
  # A published port does not reach the loopback address. The other defaults are not for a throwaway cluster.
  dev)
    export NORN_DEV_HOST="${NORN_DEV_HOST:-0.0.0.0}"
    exec /usr/local/bin/norn "$@"
    ;;
esac

read_arguments "$@"
if [ -z "$settings_file" ]; then
  find_settings_file
fi

# Norn ignores an empty variable, so NORN_LOG_DIRS= or NORN_LISTENERS= switches a default off.
if [ -z "${NORN_LOG_DIRS+set}$has_directory_flag" ]; then
  NORN_LOG_DIRS=$(checked_data_directory)
  export NORN_LOG_DIRS
fi
if [ -z "${NORN_LISTENERS+set}" ]; then
  NORN_LISTENERS=$(default_listeners)
  export NORN_LISTENERS
fi
exec /usr/local/bin/norn "$@"
