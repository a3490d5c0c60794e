# From the root of the repository:
#   docker build --file packaging/Dockerfile --tag lally:0.1.0 .
# `make dist` sets BASE=release, for an image that has only the static binary.
ARG BASE=source

FROM rust:1-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked --bin lally \
    && install -D target/dist/lally /out/lally

FROM debian:bookworm-slim AS source
# The numbers are fixed: volumes outlive images, and Kubernetes asks for numbers.
RUN groupadd --system --gid 10001 lally \
    && useradd --system --uid 10001 --gid lally --home-dir /var/lib/lally --no-create-home \
        --shell /usr/sbin/nologin lally \
    && install --directory --owner lally --group lally --mode 0700 /var/lib/lally
COPY --from=build /out/lally /usr/bin/lally
# For webhooks over HTTPS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/

FROM scratch AS release
COPY archive/lally /usr/bin/
COPY archive/LICENSE archive/THIRD-PARTY-LICENSES /usr/share/doc/lally/
COPY ca-certificates.crt /etc/ssl/certs/
COPY --chown=10001:10001 data /var/lib

# hadolint ignore=DL3006
FROM ${BASE}
USER 10001:10001
# A subdirectory, because the root of a volume may contain other files (lost+found).
ENV LALLY_BIND=:: \
    LALLY_DATA_DIR=/var/lib/lally/data
VOLUME /var/lib/lally
# A lally.yml that is mounted here is read.
WORKDIR /etc/lally
EXPOSE 3000 6379 50071
STOPSIGNAL SIGTERM
# Checks that the node answers, not that it is ready. A node that is still joining must not be replaced.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["/usr/bin/lally", "cluster"]
ENTRYPOINT ["/usr/bin/lally"]
