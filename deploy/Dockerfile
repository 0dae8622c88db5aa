# docker build -f deploy/Dockerfile -t norn .
FROM rust:1.95-slim-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends build-essential && rm -rf /var/lib/apt/lists/*
WORKDIR /norn
COPY . .
RUN cargo build --release --locked -p norn

FROM debian:bookworm-slim
RUN useradd --system norn && install -d -o norn /data
COPY --from=build /norn/target/release/norn /usr/local/bin/norn
USER norn
VOLUME /data
# All interfaces, advertised under the container's host name. Clients outside its network need NORN_ADVERTISED_LISTENERS, such as
# PLAINTEXT://localhost:9092 with -p 9092:9092.
ENV NORN_LOG_DIRS=/data NORN_LISTENERS=PLAINTEXT://:9092
EXPOSE 9092 9093 9644
ENTRYPOINT ["norn"]
CMD ["serve"]
