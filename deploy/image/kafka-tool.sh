#!/bin/bash
# Stands in for the script of Kafka under whose name it is called, in the forms that health checks and Testcontainers use.
# Any other use fails, and names the command of Norn for it.
set -euo pipefail
tool=$(basename "$0" .sh)
# Compose files rely on kafka-topics to wait for a broker that starts beside it.
BROKER_TIMEOUT_S=15

# Fails for the use $1, and recommends the command $2.
refuse() {
  printf 'error: this image has Norn, and does not support `%s`: use `norn %s`, which explains itself with --help\n' "$tool${1:+ $1}" "$2" >&2
  exit 2
}

# Prints a list of addresses as Java reads it: `:9092` is on the local host, and a listener's name before `://` means nothing.
with_hosts() {
  sed -E 's#(^|,) *[[:alnum:]_.-]+://#\1#g; s#(^|,) *:#\1localhost:#g' <<< "$1"
}

# Sorts the arguments into `connection`, `creation` and `internal`, which are flags of Norn too, and `topic` and `rest`.
read_arguments() {
  connection=()
  topic=()
  creation=()
  internal=(--internal)
  rest=()
  while (($#)); do
    [[ $1 != --*=* ]] || set -- "${1%%=*}" "${1#*=}" "${@:2}"
    # A flag whose value is missing counts among the rest.
    case $tool:$1:${2+value} in
      *:--bootstrap-server:value | kafka-cluster:-b:value | cub:-b:value | cub:--bootstrap_broker_list:value)
        connection+=("--bootstrap-server=$(with_hosts "$2")") && shift
        ;;
      *:--command-config:value | kafka-cluster:--config:value | kafka-cluster:-c:value | cub:--config:value | cub:-c:value)
        connection+=("--command-config=$2") && shift
        ;;
      kafka-topics:--topic:value) topic=("$2") && shift ;;
      kafka-topics:--exclude-internal:*) internal=() ;;
      kafka-topics:--partitions:value | kafka-topics:--replication-factor:value | kafka-topics:--config:value) creation+=("$1=$2") && shift ;;
      kafka-topics:--if-not-exists:*) creation+=("$1") ;;
      *) rest+=("$1") ;;
    esac
    shift
  done
}

# Runs `norn topic`, and again while the broker cannot be reached.
run_topic() {
  local errors status
  while true; do
    status=0
    { errors=$(norn topic "$1" "${connection[@]}" "${@:2}" 2>&1 >&3) || status=$?; } 3>&1
    ((status && SECONDS < BROKER_TIMEOUT_S)) && [[ $errors =~ could\ not\ (connect|resolve) ]] || break
    sleep 0.5
  done
  [[ -z $errors ]] || printf '%s\n' "$errors" >&2
  return $status
}

# As in Kafka, the value of --topic is a Java pattern in which commas separate alternatives, and blanks and quotes mean nothing.
list_topics() {
  local pattern=${topic[0]:-.*}
  pattern=${pattern//[ \"\']/}
  run_topic list "${internal[@]}" | { grep -Px -- "(?:${pattern//,/|})" || (($? == 1)); }
}

describe_topics() {
  local listed names
  listed=$(list_topics)
  if [[ $listed ]]; then
    mapfile -t names <<< "$listed"
    run_topic describe -- "${names[@]}"
  elif ((${#topic[@]})) && [[ ${rest[*]} != *--if-exists* ]]; then
    printf "error: Topic '%s' does not exist as expected\n" "${topic[0]}" >&2
    return 1
  fi
}

topics() {
  case ${rest[*]} in
    --list) list_topics ;;
    --describe | '--describe --if-exists' | '--if-exists --describe') describe_topics ;;
    --create) run_topic create "${creation[@]}" -- "${topic[@]}" ;;
    *--list*) refuse "${rest[*]}" 'topic list' ;;
    *--describe*) refuse "${rest[*]}" 'topic describe' ;;
    *--create*) refuse "${rest[*]}" 'topic create' ;;
    *--delete*) refuse "${rest[*]}" 'topic delete' ;;
    *--alter*) refuse "${rest[*]}" 'topic add-partitions' ;;
    *) refuse "${rest[*]}" topic ;;
  esac
}

# Prints the line with which Kafka's script begins each broker, since health checks count those.
brokers() {
  local described
  if described=$(norn cluster describe "${connection[@]}" 2>&1); then
    awk '/^$/ { exit } / active / { printf "%s (id: %s rack: %s)\n", $2, $1, $3 == "-" ? "null" : $3 }' <<< "$described"
  else
    printf '%s\n' "$described" >&2
    # Kafka's script needs no permission, and a denial shows that the broker answers.
    [[ $described == *'not authorized'* ]]
  fi
}

# Confluent's `cub kafka-ready BROKERS SECONDS`. A broker that denies the description counts as the only one.
await_brokers() {
  [[ ${rest[*]} =~ ^kafka-ready\ ([0-9]+)\ ([0-9]+)$ ]] || refuse "${rest[*]}" 'cluster health'
  local expected=$((10#${BASH_REMATCH[1]})) timeout=$((10#${BASH_REMATCH[2]})) listed
  until listed=$(brokers 2>&1) && (($(wc -l <<< "$listed") >= expected)); do
    if ((SECONDS >= timeout)); then
      printf 'error: expected %s brokers within %s s, but found:\n%s\n' "$expected" "$timeout" "$listed" >&2
      return 1
    fi
    sleep 0.5
  done
}

cluster() {
  case ${rest[*]} in
    cluster-id) norn cluster describe "${connection[@]}" | sed -nE '1s/^cluster (.*): .*/Cluster ID: \1/p' ;;
    unregister*) refuse unregister 'node remove' ;;
    *) refuse "${rest[*]}" 'cluster describe' ;;
  esac
}

storage() {
  case ${rest[*]} in
    random-uuid) head -c 16 /dev/urandom | base64 | tr +/ AB | tr -d = ;;
    # Ignoring this flag would leave the node without the user.
    format*\ --add-scram* | format*\ -S\ *) refuse 'format --add-scram' 'user set' ;;
    format | format\ *) echo 'Norn formats its directories at its first start, and takes the id from CLUSTER_ID.' ;;
    *) refuse "${rest[0]:-}" metadata ;;
  esac
}

read_arguments "$@"
case $tool in
  kafka-topics) topics ;;
  kafka-broker-api-versions) if [[ ${rest[*]} ]]; then refuse "${rest[*]}" 'cluster describe'; else brokers; fi ;;
  cub) await_brokers ;;
  kafka-cluster) cluster ;;
  kafka-storage) storage ;;
  zookeeper-server-start) echo 'Norn needs no ZooKeeper, so none is started.' ;;
  kafka-server-start) refuse '' 'serve --config FILE' ;;
  kafka-console-producer) refuse '' 'topic produce' ;;
  kafka-console-consumer) refuse '' 'topic consume' ;;
  kafka-consumer-groups) refuse '' group ;;
  kafka-configs) refuse '' 'topic config`, `norn cluster config`, `norn user` or `norn quota' ;;
  kafka-acls) refuse '' acl ;;
  kafka-metadata-quorum) refuse '' 'node list' ;;
  *) refuse '' COMMAND ;;
esac
