# An image of the one binary: `docker build .` compiles it.
#
# Every stage before the last is built by the engine's older builder, wanted or not, so that each
# must do with what a checkout holds. Where a binary was built outside, it goes onto the first
# stage: `docker build --target base -t ferrozone-base .`, then an image `FROM ferrozone-base` with
# `COPY ferrozone /usr/local/bin/ferrozone`.

FROM debian:bookworm-slim AS base
# A user without rights. With `--user` any other will do, because anybody may write both
# directories.
RUN useradd --system --uid 10001 --create-home --home-dir /data ferrozone \
    && install -d -o ferrozone -g ferrozone /cluster \
    && chmod 1777 /data /cluster
USER ferrozone
WORKDIR /data
VOLUME /data
# S3, operators, internal, console.
EXPOSE 9000 9001 9002 9003
ENTRYPOINT ["ferrozone"]
CMD ["server", "/data"]

FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked -p cli && strip -g target/dist/ferrozone

FROM base
COPY --from=build /source/target/dist/ferrozone /usr/local/bin/ferrozone
