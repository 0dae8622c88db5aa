# docker build -f deploy/Dockerfile -t norn .
FROM rust:1.95-slim-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends build-essential python3 && rm -rf /var/lib/apt/lists/*
WORKDIR /norn
COPY . .
RUN cargo build --release --locked -p norn
RUN deploy/licenses.py > THIRD-PARTY-LICENSES

FROM debian:bookworm-slim
# The authorities verify a provider of tokens.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 999 norn && install -d -o norn /data
# A new volume inherits the mode of its directory. Compose files for Kafka mount these, and may name any user.
COPY deploy/kafka-directories /usr/local/share/norn/
RUN xargs install -d -m 1777 /var/lib/kafka /bitnami/kafka < /usr/local/share/norn/kafka-directories
COPY --from=build /norn/target/release/norn /usr/local/bin/norn
COPY --from=build /norn/LICENSE /norn/THIRD-PARTY-LICENSES /usr/local/share/doc/norn/
# It precedes the binary in PATH, so the defaults also hold for a pod whose `command` is `norn`.
COPY deploy/entrypoint.sh /usr/local/sbin/norn
# With a number, Kubernetes can verify runAsNonRoot.
USER 999
VOLUME /data
EXPOSE 9092 9093 9644
ENTRYPOINT ["norn"]
CMD ["serve"]
