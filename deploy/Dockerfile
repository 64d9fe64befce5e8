# Builds the image with Docker; `make image` builds it without a container engine. Give each build its own tag, because nodes
# do not pull a tag that they already have:
#   version=v0.10.0-$(git rev-parse --short HEAD)
#   docker build -f deploy/Dockerfile --build-arg VERSION=$version -t ghcr.io/kithnet/kith:$version .
# The base image's digest is from https://github.com/docker-library/repo-info, repos/golang/remote/1.27.4.md.
FROM docker.io/library/golang:1.27.4@sha256:08bcb99a38f85a265f9a93d1d3323e2440eec333380f3ea26ee0dec9264bb41c AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION=v0.10.0
ENV CGO_ENABLED=0
RUN go build -trimpath -ldflags "-s -w -X main.version=${VERSION}" -o /out/ \
      ./cmd/kith-agent ./cmd/kith-cni ./cmd/kith ./cmd/kith-echo ./cmd/kith-wireguard && \
    go build -trimpath -ldflags "-s -w" -o /out/ \
      github.com/containernetworking/plugins/plugins/meta/portmap \
      github.com/containernetworking/plugins/plugins/meta/bandwidth \
      github.com/containernetworking/plugins/plugins/main/loopback

FROM scratch
COPY --from=build /out/ /
ENTRYPOINT ["/kith-agent"]
