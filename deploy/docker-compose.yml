# Three nodes as one cluster:  docker compose -f deploy/docker-compose.yml up
#
# Clients on this host connect to 127.0.0.1:19091,127.0.0.1:19092,127.0.0.1:19093, those in other containers of the network to
# norn-1:9092,norn-2:9092,norn-3:9092.

x-node: &node
  # Without `image`, each service has a tag of its own: builds that run together cannot share one.
  build: { context: .., dockerfile: deploy/Dockerfile }
  restart: unless-stopped
  # A shutdown hands over its leaderships and closes all logs. With disks that hang, its limits add up to about 115 s.
  stop_grace_period: 120s
  ulimits: { nofile: 1048576 }
  healthcheck:
    test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/9644 && printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' >&3 && grep -q ' 200 ' <&3"]
    interval: 5s

x-settings: &settings
  NORN_CONTROLLER_QUORUM_VOTERS: 1@norn-1:9093,2@norn-2:9093,3@norn-3:9093
  NORN_LISTENER_SECURITY_PROTOCOL_MAP: NETWORK:PLAINTEXT,HOST:PLAINTEXT
  NORN_INTER_BROKER_LISTENER_NAME: NETWORK
  NORN_LOG_DIRS: /data

services:
  norn-1:
    <<: *node
    environment:
      <<: *settings
      NORN_NODE_ID: 1
      NORN_LISTENERS: NETWORK://0.0.0.0:9092,HOST://0.0.0.0:19091
      NORN_ADVERTISED_LISTENERS: NETWORK://norn-1:9092,HOST://127.0.0.1:19091
    ports: ["127.0.0.1:19091:19091"]
    volumes: ["data-1:/data"]
  norn-2:
    <<: *node
    environment:
      <<: *settings
      NORN_NODE_ID: 2
      NORN_LISTENERS: NETWORK://0.0.0.0:9092,HOST://0.0.0.0:19092
      NORN_ADVERTISED_LISTENERS: NETWORK://norn-2:9092,HOST://127.0.0.1:19092
    ports: ["127.0.0.1:19092:19092"]
    volumes: ["data-2:/data"]
  norn-3:
    <<: *node
    environment:
      <<: *settings
      NORN_NODE_ID: 3
      NORN_LISTENERS: NETWORK://0.0.0.0:9092,HOST://0.0.0.0:19093
      NORN_ADVERTISED_LISTENERS: NETWORK://norn-3:9092,HOST://127.0.0.1:19093
    ports: ["127.0.0.1:19093:19093"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:
