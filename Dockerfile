# docs/install.md says how to build and run this image.
ARG BASE=docker.io/library/debian:bookworm-slim
ARG RUST=docker.io/library/rust:1-bookworm

# Everything except the binary.
FROM ${BASE} AS runtime
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 starling \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/starling --shell /usr/sbin/nologin starling \
    && install -d -o starling -g starling /var/lib/starling
# A number, so that Kubernetes can check `runAsNonRoot`.
USER 10001
WORKDIR /var/lib/starling
# These variables win over a settings file.
ENV STARLING_HTTP=0.0.0.0:7070 \
    STARLING_PEER=0.0.0.0:7071 \
    STARLING_DATA_DIR=/var/lib/starling/data
EXPOSE 7070 7071
VOLUME /var/lib/starling
HEALTHCHECK --interval=10s --timeout=3s --start-period=30s \
    CMD curl --noproxy '*' -sf -o /dev/null "http://127.0.0.1:${STARLING_HTTP##*:}/healthz" \
        || curl --noproxy '*' -ksSf -o /dev/null "https://127.0.0.1:${STARLING_HTTP##*:}/healthz"
ENTRYPOINT ["starling"]
CMD ["server"]

FROM ${RUST} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends clang libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The cache mounts keep the compiled RocksDB from one build to the next.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    CARGO_TARGET_DIR=/src/target cargo build --profile dist --locked --bin starling \
    && strip --strip-debug -o /usr/local/bin/starling target/dist/starling

FROM scratch AS unpacked
ARG TARBALL=packages/starling-*.tar.gz
ADD ${TARBALL} /

# `--target from-tarball` takes the binary of scripts/package.sh, and compiles nothing.
FROM runtime AS from-tarball
COPY --from=unpacked /starling-*/bin/starling /usr/local/bin/

FROM runtime AS from-source
COPY --from=build /usr/local/bin/starling /usr/local/bin/
