# `make help` lists the targets. They are thin wrappers around the Go programs in e2e/ and tools/.

.DEFAULT_GOAL := help
NODES ?= 3
CNI   ?= kith
STACK ?= ipv4
PROXY ?=
PROFILE ?=
PROGRAMS ?= pinned
TOPOLOGY ?= flat
NAME  ?= lab
OPEN  ?=
STAGES ?=
TESTS ?=
BENCH ?= .
RUNS ?= 5
RELEASE ?=
KERNEL ?= 6.12
SIZES ?= 100,1000
SCALE_FLAGS ?=
MESH_FLAGS ?=
KIND_FLAGS ?=
BIN ?= bin
REGISTRY ?=
VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo development)

# sudo resets PATH, which hides a Go installed from go.dev. Before GNU Make 4.4, $(shell) does not see exported variables.
# su keeps a PATH without the directory of nft.
GO_DIR ?= /usr/local/go/bin
export PATH := $(if $(SUDO_USER),$(GO_DIR):$(PATH),$(PATH):$(GO_DIR)):/usr/sbin:/sbin
GO_ENV := PATH="$(PATH)" go env

# All targets use the build flags of the image's binaries, so that they share one build cache entry per package.
# Omitting DWARF saves a fifth of the compile time: the binaries are stripped, and tests need no debugger.
# Git refuses root in another user's clone, which would fail every build that records the commit.
export CGO_ENABLED := 0
export GOWORK := off
export GOFLAGS := $(strip $(shell $(GO_ENV) GOFLAGS 2>/dev/null) -buildvcs=false -trimpath -gcflags=all=-dwarf=false)

IS_ROOT := $(filter 0,$(shell id -u))

# As root, give the build directories back to the checkout's owner, so that a later make without root can write to them.
# dash runs no EXIT trap if a signal kills it.
RESTORE_OWNER := $(if $(IS_ROOT),trap 'chown -Rhf --reference=. build bin' EXIT; trap 'exit 130' INT TERM HUP;)

# Without root, the stages that need a cluster are left out. Stages that the user names may need none.
MACHINE_IF_NEEDED := $(if $(IS_ROOT),$(if $(STAGES),,check-machine))
# $(call CHECK,ARGUMENTS) runs tools/check. A signal to make reaches it, and make waits until it has taken its clusters
# down. For that, it runs in the background: a shell postpones its traps during a foreground command. It is built first,
# because go run passes no signal on, and go tool exits with 0 if a signal kills the program.
CHECK = $(RESTORE_OWNER) go -C tools build -o ../build/check ./check || exit; \
	trap 'kill $$!; wait; exit 130' INT TERM HUP; build/check -tests '$(TESTS)' $(1) & wait $$!
LAB := go -C e2e run ./cmd/lab -name $(NAME) -nodes $(NODES) -cni $(CNI) -stack $(STACK) -proxy=$(PROXY) -topology $(TOPOLOGY) -profile=$(PROFILE) $(if $(filter 1,$(OPEN)),-open)

.PHONY: help check-machine demo precheck test test-extended test-full stages lint bench bench-instructions bench-cross-node bench-idle bench-peers bench-scale bench-mesh curves manual pictures cluster-programs cluster-up cluster-down kind kind-down conformance image image-index release publish generate build go root

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-19s %s\n", $$1, $$2 }' Makefile

check-machine: go root ## Check that this machine can run a test cluster
	@sh e2e/check-machine.sh

demo: check-machine ## Start a three-node cluster and demonstrate policies (KEEP=1 keeps the cluster)
	@$(RESTORE_OWNER) echo "Compiling the demo"; GOGC=400 go -C e2e run ./cmd/demo

precheck: go ## Run the cheap checks that CI starts with: linters, generated files, and whether the mutants apply
	@$(call CHECK,-precheck)

test: go $(MACHINE_IF_NEEDED) ## Run the quick tests, or some stages (STAGES="lint unit" TESTS=TestName)
	@$(call CHECK,$(STAGES))

test-extended: go $(MACHINE_IF_NEEDED) ## Run the stages that CI runs after make test
	@$(call CHECK,-extended $(STAGES))

test-full: go $(MACHINE_IF_NEEDED) ## Run every stage at full length, except those that have passed on this commit
	@$(call CHECK,-full $(STAGES))

stages: go ## List the stages of make test-full, or STAGES, with the commit and duration of their last pass
	@go -C tools run ./check -full -list $(STAGES)

lint: go ## Run govulncheck and the checks of make precheck
	@$(call CHECK,lint vuln)

bench: go root ## Run the benchmarks (BENCH=regexp)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem ./identity/... ./overlay/... ./policy/... ./cni/...
	@go test -run '^$$' -bench '$(BENCH)' -tags kernel -p 1 ./overlay/wireguard/... ./policy/nft/... ./policy/internal/datapathtest ./agent ./policy/nodefirewall/kernel

bench-instructions: go root ## Count the instructions of traffic between two nodes with Kith, flannel and kube-router, in QEMU (KERNEL=6.12 RUNS=5)
	@go -C e2e run ./cmd/instructions -kernel $(KERNEL) -runs $(RUNS)

bench-cross-node: go root ## Time traffic between two nodes against bare WireGuard (RELEASE=426e4e5e adds that release)
	@go -C e2e run ./cmd/crossnode -release '$(RELEASE)'

bench-idle: go root ## Compare an idle agent's CPU time and wake-ups with a release's, on three nodes (RELEASE=426e4e5e)
	@go -C e2e run ./cmd/crossnode -idle -for 2m -release '$(or $(RELEASE),426e4e5e)'

bench-peers: go root ## Compare Kith with kube-network-policies, kube-router and no agent; takes 20 minutes (RUNS=5)
	@go -C e2e run ./cmd/peers -runs $(RUNS)
	@go test -vet=off -run '^$$' -bench '^BenchmarkPublished' ./policy/compile

bench-scale: go root ## Measure agents against a real API server with simulated nodes (SIZES=100,1000 SCALE_FLAGS=-h)
	@go -C e2e run ./cmd/scale -nodes $(SIZES) $(SCALE_FLAGS)

bench-mesh: go root ## Measure real agents in a full mesh or among simulated peers (MESH_FLAGS=-h)
	@go -C e2e run ./cmd/meshscale $(MESH_FLAGS)

curves: go root ## Measure scaling with policies, pods and nodes, and update docs/design/benchmarks.md
	@go -C tools run ./curves

manual: go ## Build the manual as a searchable site, into build/site
	@$(call CHECK,manual)

cluster-programs: go root ## Compile the pinned programs of test clusters and Kubernetes' test suites into the cache
	@$(LAB) artifacts
	@$(LAB) artifacts netpol.test network.test ginkgo

cluster-up: go root ## Start a cluster in network namespaces (NODES=3 CNI=kith|none STACK=ipv4|ipv6|dual PROXY=nftables|iptables TOPOLOGY=flat|nat PROFILE=k3s PROGRAMS=pinned|demo NAME=lab OPEN=1)
	@$(LAB) -programs=$(PROGRAMS) up

cluster-down: go root ## Delete that cluster
	@$(LAB) down

pictures: go root ## Deploy a shop on that cluster, and update the screenshots in docs/pictures (needs chromium)
	@e2e/pictures.sh $(NAME)

kind: go ## Create a kind cluster with Kith
	@go -C e2e run ./cmd/kind up $(KIND_FLAGS)

kind-down: go ## Delete the kind cluster
	@go -C e2e run ./cmd/kind down $(KIND_FLAGS)

conformance: go root ## Run the ClusterNetworkPolicy conformance suite and write build/conformance.yaml
	@mkdir -p build
	@VERSION=$(VERSION) go -C e2e test -tags e2e -count=1 -v -timeout 40m ./internal/conformance -report='$(CURDIR)/build/conformance.yaml'

image: go ## Build build/kith-image.tar for this machine's architecture, without a container engine
	@go -C e2e run ./cmd/image

image-index: go ## Build build/kith-image-index.tar for amd64 and arm64, to import on nodes or push to a registry
	@go -C e2e run ./cmd/image -index

release: go ## Build all release artifacts into build/release (VERSION=v1.2.3 REGISTRY=registry.example.com/team)
	@go -C e2e run ./cmd/release build -version '$(VERSION)' -registry '$(REGISTRY)'

publish: go ## Push the image and chart of build/release (REGISTRY=registry.example.com/team)
	@go -C e2e run ./cmd/release publish -registry '$(REGISTRY)'

build: go ## Build the programs into bin/ (only the CLI on systems other than Linux)
	@go build -ldflags '-s -w -X main.version=$(VERSION)' -o $(BIN)/ $(if $(filter linux,$(shell $(GO_ENV) GOOS)),./cmd/...,./cmd/kith)

# The names of the tests that write generated files must match generatedFileTests in tools/check/plan.go.
generate: go ## Regenerate the manifests and the reference pages
	@go -C deploy/test test -count=1 -run IsTheChart . -update
	@go test -count=1 ./internal/problems ./policy/lint -update
	@go test -count=1 -run TestReferencePageMatchesHelp ./cli -update

go:
	@go list -m >/dev/null || { echo "Kith needs Go 1.26.8 or newer in the PATH: https://go.dev/dl/ (under sudo, pass GO_DIR=DIRECTORY)" >&2; exit 1; }

root:
	@test -n "$(IS_ROOT)" || { echo "This target creates network namespaces: run it as root." >&2; exit 1; }
