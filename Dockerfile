# docs/install.md says how to build and run this image.
ARG BASE=docker.io/library/debian:trixie-slim
ARG GCC=docker.io/library/gcc:16-trixie
ARG PYTHON=docker.io/library/python:3.15-slim-trixie
ARG RUST=docker.io/library/rust:1.100-slim-trixie

# Everything except the binary.
FROM ${BASE} AS runtime
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 starling \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/starling --shell /usr/sbin/nologin starling \
    && install -d -o starling -g starling /var/lib/starling
# A number, so that Kubernetes can check `runAsNonRoot`.
USER 10001
WORKDIR /var/lib/starling
# These variables win over a settings file. The image must not set `auth`: whoever opens the ports has to choose it.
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

# Without BuildKit, Docker runs every stage above its target. So the stages for the tarball come before the compiler's, and they
# must not fail without a tarball. In that case, `starling` is a script that reports the missing file.
FROM ${BASE} AS unpacked
ARG TARBALL=packages/starling-*.tar.gz
WORKDIR /unpacked
# A pattern may match nothing only if another source exists.
ADD LICENSE ${TARBALL} ./
RUN mkdir -p /out/bin /out/doc \
    && release="$(find . -maxdepth 1 -name 'starling-*' | sort -V | tail -n 1)" \
    && if [ -n "$release" ]; then \
        mv "$release/bin/starling" /out/bin/ \
        && find "$release/share/doc/starling" -maxdepth 1 \( -name copyright -o -name THIRD-PARTY-NOTICES \) -exec mv -t /out/doc {} +; \
    else \
        printf '#!/bin/sh\necho "%s" >&2\nexit 1\n' \
            "error: this image was built without a tarball: run scripts/package.sh, and build it again" >/out/bin/starling \
        && chmod 0755 /out/bin/starling \
        && cp LICENSE /out/doc/copyright \
        && echo "no file matches $TARBALL; only --target from-tarball needs one"; \
    fi

# `--target from-tarball` takes the binary of scripts/package.sh, and compiles nothing.
FROM runtime AS from-tarball
COPY --from=unpacked /out/bin/ /usr/local/bin/
COPY --from=unpacked /out/doc/ /usr/share/doc/starling/

FROM ${PYTHON} AS python
FROM ${RUST} AS rust

FROM ${GCC} AS build
COPY --from=python /usr/local/ /usr/local/
COPY --from=rust /usr/local/ /usr/local/
ENV CARGO_HOME=/usr/local/cargo \
    RUSTUP_HOME=/usr/local/rustup \
    PATH=/usr/local/cargo/bin:$PATH
# RocksDB needs libclang for its bindings. jemalloc needs make.
RUN apt-get update \
    && apt-get install -y --no-install-recommends clang libclang-dev make \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN cargo fetch --locked \
    && mkdir -p /out/bin /out/doc \
    && cp LICENSE /out/doc/copyright \
    && python3 scripts/notices.py >/out/doc/THIRD-PARTY-NOTICES \
    && chmod 0644 /out/doc/*
ARG PROFILE=dist
# Cargo's default is one job for each core.
ARG JOBS=default
# The target folder would add gigabytes to the layer.
RUN cargo build --locked --profile "$PROFILE" --jobs "$JOBS" --target-dir /build --package starling --bin starling \
    && strip --strip-debug -o /out/bin/starling /build/*/starling \
    && rm -r /build

FROM runtime AS from-source
COPY --from=build /out/bin/ /usr/local/bin/
COPY --from=build /out/doc/ /usr/share/doc/starling/
