#!/bin/sh
# Runs Norn with the image's defaults. As ENV of the image, they would override the KAFKA_* variables of a Compose file.
set -e

# Kafka's images read a file that is mounted here. It may ask for TLS or logins, so it must not go unnoticed.
mounted_file=/dev/null
for directory in /mnt/shared/config /bitnami/kafka/config /opt/bitnami/kafka/config; do
  if [ -z "$NORN_CONFIG" ] && [ -e "$directory/server.properties" ]; then
    mounted_file=$directory/server.properties
    export NORN_CONFIG="$mounted_file"
  fi
done

# Whether that file has a setting. A byte order mark may precede its name.
file_sets() {
  LC_ALL=C grep -Eqs "^[^#![:alnum:]]*$1[ =:]" "$mounted_file"
}

# Prints the default for log.dirs, or nothing if Kafka's variables or file set it.
data_directory() {
  # In Bitnami's image this is the directory of the server's own log, so Norn ignores it.
  if env | grep -q '^KAFKA_CFG_'; then
    unset KAFKA_LOG_DIR
  fi
  # A node that has its data here must not start empty elsewhere.
  if [ -e /data/meta.properties ]; then
    echo /data
  elif [ -z "$KAFKA_LOG_DIRS$KAFKA_LOG_DIR$KAFKA_CFG_LOG_DIRS$KAFKA_CFG_LOG_DIR" ] && ! file_sets 'log\.dirs?'; then
    mounted_directory || echo /data
  fi
}

# A Compose file for Kafka often mounts a volume at or above its image's default directory, and sets no variable for it.
mounted_directory() {
  for directory in $(cat /usr/local/share/norn/kafka-directories); do
    mount=$directory
    while [ -n "$mount" ] && [ "$mount" != /tmp ]; do
      if mountpoint -q "$mount"; then
        echo "$directory"
        return
      fi
      mount=${mount%/*}
    done
  done
  return 1
}

# Norn ignores an empty variable, so NORN_LOG_DIRS= or NORN_LISTENERS= leaves the setting to a file.
export NORN_LOG_DIRS="${NORN_LOG_DIRS-$(data_directory)}"
if [ -z "$KAFKA_LISTENERS$KAFKA_CFG_LISTENERS$KAFKA_ADVERTISED_LISTENERS$KAFKA_CFG_ADVERTISED_LISTENERS" ] && ! file_sets listeners; then
  export NORN_LISTENERS="${NORN_LISTENERS-PLAINTEXT://:9092}"
fi
exec /usr/local/bin/norn "$@"
