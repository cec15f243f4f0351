# The Drachma image. Build it in the repository's root:
#
#   docker build -f deploy/docker/Dockerfile -t drachma .
#
# To use a binary that you have built, add `--build-context binary=DIR`, where DIR contains `drachma`.
# deploy/packages/build.sh does that, and replaces the stage `licences` to add those of the dependencies.

# Needs cargo and a C compiler.
ARG BUILD_IMAGE=rust:1.100-slim-trixie
# Needs bash, coreutils, setpriv, and a C library at least as new as the one that the binary was built with.
# Without apt-get, it also needs curl, openssl and the public CAs.
ARG BASE_IMAGE=debian:trixie-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/cache \
    CARGO_HOME=/cache/cargo cargo build --locked --release --target-dir /cache/target \
    && cp /cache/target/release/drachma /drachma

FROM scratch AS binary
COPY --from=build /drachma /drachma

FROM scratch AS licences
COPY LICENSE-APACHE LICENSE-MIT /

FROM ${BASE_IMAGE}
LABEL org.opencontainers.image.title="Drachma" \
      org.opencontainers.image.description="A sharded, replicated ledger and key-value store" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
# Buckets and webhooks need the public CAs. The Helm chart creates its Secrets with curl and openssl.
RUN (command -v curl && command -v openssl) || (apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl openssl && rm -r /var/lib/apt/lists/*)
RUN install -d -o 10001 -g 10001 -m 700 /var/lib/drachma
COPY --chmod=755 deploy/docker/drachma-ready /usr/local/bin/
COPY --from=licences / /usr/local/share/doc/drachma/
COPY --from=binary --chmod=755 /drachma /usr/local/bin/
# A number, so that Kubernetes can verify `runAsNonRoot`.
USER 10001:10001
# A node writes nowhere else, so the root file system can be read-only.
VOLUME /var/lib/drachma
WORKDIR /var/lib/drachma
# The HTTP API; nodes and clients; metrics and health checks.
EXPOSE 7100 7101 9100
HEALTHCHECK --interval=5s --timeout=3s --start-period=1m CMD ["drachma-ready"]
ENTRYPOINT ["drachma"]
CMD ["--help"]
