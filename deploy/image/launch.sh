#!/bin/bash
# Starts a node in the place of a Kafka image's `run` or `launch`. Once it is ready, prints what Testcontainers waits for.
here=$(dirname "$(realpath "$0")")

# Passes the node's standard output on. That has its addresses, in one write, as soon as it serves.
announce() {
  local line http= node=${NORN_NODE_ID:-${KAFKA_NODE_ID:-${KAFKA_BROKER_ID:-1}}}
  read -r line || return
  while true; do
    printf '%s\n' "$line"
    [[ $line != 'http '* ]] || http=${line#http }
    read -r -t 0 && read -r line || break
  done

  until [[ -z $http ]] || "$here/health.sh" "$http" > /dev/null 2>&1; do
    # The only thing left to read is the end of the output, when the node has ended.
    ! read -r -t 0 || return
    sleep 0.1
  done
  echo "Norn is ready. In Kafka's words: Transitioning from RECOVERY to RUNNING; Kafka Server started; [KafkaServer id=$node] started"
  exec cat
}

# The node takes this process's place, so it gets the signals and gives the exit status.
exec norn serve "$@" > >(announce)
