# syntax=docker/dockerfile:1
# One image with all roles of fusefs.
#   docker build -t REGISTRY/fusefs:0.1.0 .        docker buildx build --platform linux/amd64,linux/arm64 ...
#   docker build --target debug --output DIR .     the debug information of that build: DIR/fusefs.debug
# Arguments: RUST (the version in rust-toolchain.toml), DEBIAN (release of both stages).
ARG RUST=1.95.0
ARG DEBIAN=trixie

FROM rust:${RUST}-slim-${DEBIAN} AS build
ARG RUST
# The image's toolchain is the one that rust-toolchain.toml names; without this rustup would look for further components.
ENV RUSTUP_TOOLCHAIN=${RUST}
RUN apt-get update \
 && apt-get install -y --no-install-recommends binutils gcc libc6-dev make \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# For `fusefs --version`, since the context has no Git repository.
ARG FUSEFS_COMMIT
# The caches keep crates and objects between builds; the binary is copied out of them. It is the one of the packages. The
# time is that of the files in these packages, which stay behind: the sources come without their commit.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target,sharing=locked \
    SOURCE_DATE_EPOCH=$(date +%s) cargo run --locked -p fusefs-xtask -- dist \
 && mkdir /out \
 && cp target/dist/fusefs target/dist/fusefs.debug target/dist/THIRD-PARTY-NOTICES /out/ \
 && cp LICENSE /out/copyright

FROM scratch AS debug
COPY --from=build /out/fusefs.debug /

FROM debian:${DEBIAN}-slim
# ca-certificates: TLS to the object store.
RUN --mount=source=deploy/image/prepare,target=/prepare \
    apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/* \
 && sh -e /prepare
COPY --from=build /out/fusefs /usr/local/bin/fusefs
COPY --from=build /out/copyright /out/THIRD-PARTY-NOTICES /usr/share/doc/fusefs/
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/fusefs"]
CMD ["--help"]
