# syntax=docker/dockerfile:1
# From the repository root: docker build -t holdfast -f deploy/docker/Dockerfile .
# Add --build-arg HOLDFAST_COMMIT=$(git rev-parse --short HEAD) to have `holdfast --version` print the commit.
# `scripts/release` assembles this image without a container engine: keep the files in step with tests/harness/image.py.

FROM rust:1.100-slim-bookworm AS build
SHELL ["/bin/bash", "-o", "pipefail", "-c"]
WORKDIR /source
COPY . .
ARG HOLDFAST_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo build --release --locked -p holdfast-server --bin holdfast --features cloud \
    && install -D target/release/holdfast /image/usr/bin/holdfast
# The image holds only the binary, its shared libraries and the CA certificates for cloud storage: no shell and no other packages to update.
RUN ldd /image/usr/bin/holdfast | grep -o '/[^ ]*' \
    | xargs cp --parents --dereference --target-directory=/image \
    && install -D -m 644 deploy/docker/nsswitch.conf /image/etc/nsswitch.conf \
    && install -D -m 644 /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs/ca-certificates.crt \
    && install -d -m 1777 /image/tmp \
    && install -d -m 0700 /data

FROM scratch
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /data /var/lib/holdfast
USER 65532:65532
ENV PATH=/usr/bin \
    HOLDFAST_DATA=/var/lib/holdfast \
    HOLDFAST_LISTEN=[::]:7400 \
    HOLDFAST_METRICS_LISTEN=[::]:7430
VOLUME /var/lib/holdfast
EXPOSE 7400 7410 7430
# On SIGTERM, a leader transfers leadership before it exits.
STOPSIGNAL SIGTERM
# Healthy: the node is a member, is in contact with a leader and has caught up. The check uses the metrics port, so it needs no credentials.
HEALTHCHECK --interval=10s --timeout=6s --start-period=60s --retries=6 \
    CMD ["/usr/bin/holdfast", "status", "--node-ready"]
ENTRYPOINT ["/usr/bin/holdfast"]
CMD ["serve"]
