# docker build -f deploy/Dockerfile -t norn .
ARG BUILDER=rust:1.100-slim-bookworm
ARG BASE=debian:bookworm-slim

FROM $BUILDER AS build
# The path of a built binary in the context, with THIRD-PARTY-LICENSES beside it. BUILDER then needs only a shell.
ARG BINARY=
RUN [ -n "$BINARY" ] || \
    { apt-get update && apt-get install -y --no-install-recommends build-essential libssl-dev pkg-config python3 && rm -rf /var/lib/apt/lists/*; }
WORKDIR /norn
COPY . .
RUN mkdir /built && if [ -n "$BINARY" ]; then \
      install "$BINARY" /built/norn && cp "$(dirname "$BINARY")/THIRD-PARTY-LICENSES" /built; \
    else \
      cargo build --release --locked -p norn && cp target/release/norn /built && deploy/licenses.py > /built/THIRD-PARTY-LICENSES; \
    fi

FROM $BASE
# The authorities verify a provider of tokens, and health checks call curl or nc. A base that has all three needs no network.
# The package of the authorities also brings OpenSSL's libraries.
RUN set -- ca-certificates curl netcat-openbsd; dpkg -s "$@" > /dev/null 2>&1 || \
    { apt-get update && apt-get install -y --no-install-recommends "$@" && rm -rf /var/lib/apt/lists/*; }
RUN useradd --system --uid 999 norn && install -d -o norn -m 1777 /data
# A new volume inherits the mode of its directory. Compose files for Kafka mount these, and may name any user.
COPY deploy/kafka-directories /usr/local/share/norn/
RUN xargs install -d -m 1777 /var/lib/kafka /bitnami/kafka < /usr/local/share/norn/kafka-directories
COPY deploy/image /usr/local/lib/norn
RUN /usr/local/lib/norn/install.sh / && chown -hR norn /etc/confluent/docker
COPY --from=build /built/norn /usr/local/bin/norn
COPY --from=build /norn/LICENSE /built/THIRD-PARTY-LICENSES /usr/local/share/doc/norn/
# It precedes the binary in PATH, so the defaults also hold for a pod whose `command` is `norn`.
COPY deploy/entrypoint.sh /usr/local/sbin/norn
# With a number, Kubernetes can verify runAsNonRoot.
USER 999
VOLUME /data
EXPOSE 9092 9093 9644
# After a crash, the recovery of large logs takes minutes.
HEALTHCHECK --interval=5s --timeout=10s --start-period=30m --retries=6 CMD ["/usr/local/lib/norn/health.sh"]
ENTRYPOINT ["norn"]
CMD ["serve"]
