#!/bin/sh
# Puts the scripts of this directory below ROOT, at the paths that Apache's, Confluent's and Bitnami's images have.
set -eu
here=$(dirname "$(realpath "$0")")
cd "${1:?usage: install.sh ROOT}"

for directory in usr/bin opt/kafka/bin opt/bitnami/kafka/bin; do
  mkdir -p $directory
  for tool in kafka-topics kafka-broker-api-versions kafka-cluster kafka-storage zookeeper-server-start kafka-server-start \
    kafka-console-producer kafka-console-consumer kafka-consumer-groups kafka-configs kafka-acls kafka-metadata-quorum; do
    ln -s "$here/kafka-tool.sh" $directory/$tool
    ln -s "$here/kafka-tool.sh" $directory/$tool.sh
  done
done
ln -s "$here/kafka-tool.sh" usr/bin/cub

for directory in etc/kafka/docker etc/confluent/docker; do
  mkdir -p $directory
  ln -s "$here/launch.sh" $directory/run
  ln -s "$here/launch.sh" $directory/launch
  # Testcontainers edits these, so each is a file of its own.
  for step in bash-config configure ensure; do
    printf '#!/bin/sh\n# Norn reads its variables itself, so this step has nothing to do.\n' > $directory/$step
    chmod 755 $directory/$step
  done
done

# Testcontainers for Python writes this file into the working directory.
ln -s /dev/null zookeeper.properties
