# An image with only the marshal command, as a sidecar for "marshal forward" or for operators.
# Build it in the repository's root. The context has no .git, so the arguments say what "marshal version" reports:
#   docker build -f docker/Dockerfile -t marshal --build-arg VERSION="$(.ci/version)" --build-arg COMMIT="$(git rev-parse HEAD)" .
# Go compiles for the target platform itself, so an image for another platform needs no emulator.
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS TARGETARCH VERSION COMMIT
RUN CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -ldflags="-s -X main.buildVersion=$VERSION -X main.buildCommit=$COMMIT" -o /out/marshal ./marshal
RUN .ci/licenses >/out/THIRD_PARTY_LICENSES

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/marshal /marshal
COPY --from=build /out/THIRD_PARTY_LICENSES /
COPY LICENSE /
USER 65532:65532
ENTRYPOINT ["/marshal"]
