# An image with only the marshal command, as a sidecar for "marshal forward" or for operators.
# Build it in the repository's root: docker build -f docker/Dockerfile -t marshal .
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -ldflags=-s -o /out/marshal ./marshal

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/marshal /marshal
USER 65532:65532
ENTRYPOINT ["/marshal"]
