# An image with only the marshal command, for "marshal forward" or for operators.
# Build it in the repository's root. The context has no .git, so the arguments say what "marshal version" reports:
#   docker build -f docker/Dockerfile -t marshal:dev --build-arg VERSION="$(.ci/version)" --build-arg COMMIT="$(git rev-parse HEAD)" .
# Go compiles for the target platform itself, so an image for another platform needs no emulator.
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS TARGETARCH VERSION COMMIT
RUN CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -ldflags="-s -X main.buildVersion=$VERSION -X main.buildCommit=$COMMIT" -o /out/marshal ./marshal
RUN .ci/licenses >/out/THIRD_PARTY_LICENSES
# "marshal demo" writes its delivery logs to /tmp.
RUN mkdir -m 1777 /out/tmp

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# /tmp keeps its mode only if its parent is copied.
COPY --from=build /out/ /
COPY LICENSE /
USER 65532:65532
ENTRYPOINT ["/marshal"]
