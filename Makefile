# `make help` says what there is. The work is done by Go programs in e2e/ and tools/: targets only call them.

.DEFAULT_GOAL := help
NODES ?= 3
CNI   ?= kith
STACK ?= ipv4
PROXY ?= nftables
NAME  ?= lab
STAGES ?=
BENCH ?= .
RUNS ?= 5
VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo development)

# One set of flags, that of the image's programs: the Go client compiles each package once for all targets. Programs are
# stripped, and tests need no debugger: without DWARF the compiler has a fifth less to do.
export CGO_ENABLED := 0
export GOFLAGS := $(strip $(shell go env GOFLAGS 2>/dev/null) -trimpath -gcflags=all=-dwarf=false)

LAB := go -C e2e run ./cmd/lab -name $(NAME) -nodes $(NODES) -cni $(CNI) -stack $(STACK) -proxy $(PROXY)

.PHONY: help demo test lint bench bench-peers curves cluster-up cluster-down kind kind-down conformance image image-index generate build go root

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' Makefile

demo: go root ## a three-node cluster comes up, and policies decide who talks to whom (KEEP=1 leaves it up)
	@go -C e2e run ./cmd/demo

test: go ## everything; some of them: make test STAGES="lint vuln unit install page mutants kernel guest cluster kind"
	@go -C tools run ./check $(STAGES)

lint: go ## gofmt, vet, staticcheck, govulncheck
	@go -C tools run ./check lint vuln

bench: go root ## the benchmarks, in the kernel too (BENCH=regexp)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem ./identity/... ./overlay/... ./policy/... ./cni/...
	@go test -run '^$$' -bench '$(BENCH)' -tags kernel -p 1 ./overlay/wireguard/... ./policy/nft/... ./cmd/kith-agent
	@go -C e2e test -run '^$$' -bench '$(BENCH)' -tags e2e -timeout 60m ./bench/...

bench-peers: go root ## Kith beside kube-network-policies, kube-router and no agent, as a table: 20 minutes (RUNS=5)
	@go -C e2e run ./cmd/peers -runs $(RUNS)
	@go test -vet=off -run '^$$' -bench '^BenchmarkPublished' ./policy/compile

curves: go root ## what grows with policies, pods and nodes, and how much: docs/performance.md
	@go -C tools run ./curves

cluster-up: go root ## a cluster in namespaces of this machine (NODES=3 CNI=kith|none STACK=ipv4|dual PROXY=nftables|iptables NAME=lab)
	@$(LAB) up

cluster-down: go root ## takes it down
	@$(LAB) down

kind: go root ## a kind cluster with Kith
	@go -C e2e run ./cmd/kind up

kind-down: go root ## takes it down
	@go -C e2e run ./cmd/kind down

conformance: go root ## upstream's tests of ClusterNetworkPolicy, and its report: build/conformance.yaml
	@mkdir -p build
	@KITH_CONFORMANCE_REPORT=$(CURDIR)/build/conformance.yaml VERSION=$(VERSION) go -C e2e test -tags e2e -count=1 -v -timeout 40m -run '^TestClusterNetworkPolicyUpstream$$' .

image: go ## build/kith-image.tar, for this machine's architecture, without a container engine
	@go -C e2e run ./cmd/image

image-index: go ## build/kith-image-index.tar, for amd64 and arm64, to be pushed to a registry
	@go -C e2e run ./cmd/image -index

build: go ## the programs, in bin/
	@go build -ldflags '-s -w -X main.version=$(VERSION)' -o bin/ ./cmd/...

generate: go ## deploy/kith.yaml and deploy/monitoring from the chart
	@go -C deploy/test test -count=1 -run IsTheChart . -update

go:
	@command -v go >/dev/null || { echo "Kith needs Go 1.26 or newer in the PATH: https://go.dev/dl/" >&2; exit 1; }

root:
	@test "$$(id -u)" = 0 || { echo "This target makes network namespaces: run it as root." >&2; exit 1; }
