# syntax=docker/dockerfile:1
# A node in a container: deploy/README.md. Build it in the root of the repository:
#
#     docker build -f deploy/docker/Dockerfile -t quorate .

FROM rust:1-slim-trixie AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --locked --profile dist --package quorate \
    && install -D --strip target/dist/quorate /image/usr/bin/quorate \
    && install -d /image/var/lib/quorate

# glibc, libgcc and the authorities that systems usually trust. No shell, and a user without rights.
FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build --chown=65532:65532 /image/var/lib/quorate /var/lib/quorate
COPY --from=build /image/usr/bin/quorate /usr/bin/quorate

# Has no effect on a node with a config file, such as /etc/quorate/quorate.toml. Clients and nodes outside the container are served only
# once there is a password: QUORATE_REQUIREPASS.
ENV QUORATE_BIND=0.0.0.0
# The default data directory is in here.
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
# Clients, other nodes, monitoring.
EXPOSE 7001 7101 7201

# Healthy from the moment when it serves clients. A node that loses its peers later stays so, because a new container wouldn't find them either.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["/usr/bin/quorate", "health", "started"]
ENTRYPOINT ["/usr/bin/quorate"]
CMD ["server"]
