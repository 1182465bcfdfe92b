# Two images of the one binary (docs/guides/docker.md):
#
#   docker build -t ferrozone .
#   docker build -t ferrozone:minio --target minio .
#
# To use a binary that is already built, send it in place of the sources:
#
#   tar -c Dockerfile LICENSE -C target/release ferrozone \
#     | docker build -t ferrozone --build-arg BUILDER=debian:bookworm-slim -
#
# This file must work with the legacy builder too, so it uses no syntax that only BuildKit has.

ARG BUILDER=rust:1-bookworm
ARG BASE=debian:bookworm-slim

# Reduces the workspace to its manifests and empty crates. The result changes only if a manifest
# does, so Docker can cache the layer that compiles the dependencies.
FROM ${BUILDER} AS manifests
WORKDIR /source
COPY . .
RUN mkdir /manifests \
    && printf '#![allow(warnings)]\nfn main() {}\n' > /tmp/empty.rs \
    && find . '(' -name 'Cargo.*' -o -path ./.cargo/config.toml ')' -exec cp --parents {} /manifests ';' \
    && find . '(' -path '*/src/lib.rs' -o -path '*/src/main.rs' -o -path '*/examples/*.rs' \
        -o -name build.rs ')' -exec install -D -m 644 /tmp/empty.rs /manifests/{} ';'

FROM ${BUILDER} AS build
# Published images use `dist`, which is faster at run time and takes several times as long to build.
ARG PROFILE=release
WORKDIR /source
COPY --from=manifests /manifests .
RUN if [ -f Cargo.toml ]; then cargo build --profile $PROFILE --locked --features brokers; fi
COPY . .
# COPY keeps modification times, so without `touch` cargo would keep the empty crates.
RUN if [ -f Cargo.toml ]; then \
        find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
        && cargo build --profile $PROFILE --locked --features brokers \
        && strip -g -o ferrozone target/$PROFILE/ferrozone; \
    fi \
    && mkdir licenses && find . -maxdepth 1 -name '*LICENSE*' -exec cp {} licenses ';'

FROM ${BASE} AS base
# The authorities are for Vault, OpenID Connect and `mirror`.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
# A user without rights. With `--user` any other will do, because anybody may write these
# directories. The last one lets a restarted container notice that the host has not mounted a disk.
RUN useradd --system --uid 10001 --create-home --home-dir /data ferrozone \
    && install -d -o ferrozone -g ferrozone /cluster /var/lib/ferrozone-state \
    && chmod 1777 /data /cluster /var/lib/ferrozone-state
VOLUME /data
# Published ports reach only what listens on all interfaces. /dev/shm can be written even if the
# container's file system is read-only.
ENV FERROZONE_NODE__LISTEN=0.0.0.0 FERROZONE_READY_SOCKET=/dev/shm/ferrozone-ready \
    FERROZONE_RUNTIME_DIR=/dev/shm/ferrozone
HEALTHCHECK --interval=5s --timeout=15s --start-period=5m CMD ["ferrozone", "ready"]

# Stands in for the image minio/minio. Like that, it runs as root, because Docker gives the
# directories that it creates for bind mounts to root. `minio` and `mc` are names of our binary.
FROM base AS minio
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl \
    && rm -rf /var/lib/apt/lists/* \
    && ln -s /usr/local/bin/ferrozone /usr/bin/minio \
    && ln -s /usr/local/bin/ferrozone /usr/bin/mc \
    && printf '%s\n' '#!/bin/sh' '[ "$1" = minio ] && shift' 'exec minio "$@"' \
        > /usr/bin/docker-entrypoint.sh \
    && chmod 755 /usr/bin/docker-entrypoint.sh
# Any user can write the aliases of `mc` there.
ENV FERROZONE_NODE__COMPAT=minio MC_CONFIG_DIR=/dev/shm/mc
EXPOSE 9000
ENTRYPOINT ["/usr/bin/docker-entrypoint.sh"]
CMD ["server", "/data"]
COPY --from=build /source/licenses /usr/share/doc/ferrozone
COPY --from=build /source/ferrozone /usr/local/bin/ferrozone

FROM base
# A number, so that Kubernetes can tell that it is not root.
USER 10001
WORKDIR /data
# S3, operators, internal, console.
EXPOSE 9000 9001 9002 9003
ENTRYPOINT ["ferrozone"]
CMD ["server", "--default-dir", "/data"]
COPY --from=build /source/licenses /usr/share/doc/ferrozone
COPY --from=build /source/ferrozone /usr/local/bin/ferrozone
