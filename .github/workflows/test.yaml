name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      stage:
        description: One stage of make test-full to run instead of .ci/run
        type: string
        default: ""

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests install Debian packages, and create namespaces, mounts and cgroups.
    container:
      image: golang:1.27-bookworm
      # --init reaps the processes of stopped nodes. Docker would disable IPv6, which dual-stack clusters need.
      options: >-
        --privileged --cgroupns=host --init
        --sysctl net.ipv6.conf.all.disable_ipv6=0 --sysctl net.ipv6.conf.default.disable_ipv6=0
      # Test nodes mount overlayfs, whose upper layer cannot be on the container's own overlayfs.
      volumes: ["/mnt/kith:/root/.cache/kith"]
    timeout-minutes: ${{ inputs.stage && 240 || 150 }}
    env:
      KITH_CACHE: /root/.cache/kith
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compat and upgrade stages build the last release
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        if: inputs.stage
      # The second entry lets the first-run and release stages clone the checkout.
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          git config --global --add safe.directory "$GITHUB_WORKSPACE/.git"
      # test-full.yaml has compiled these programs. The smoke stage must get its own, as the demo does on a new machine.
      - uses: actions/download-artifact@v4
        id: programs
        if: inputs.stage && inputs.stage != 'smoke'
        with:
          name: programs
          path: build
      - run: tar -C "$KITH_CACHE" -xf build/programs.tar && rm build/programs.tar
        if: steps.programs.outcome == 'success'
      - run: .ci/run
        if: ${{ !inputs.stage }}
      # .ci/run omits this stage, because its result changes with the date.
      - run: make test STAGES=vuln
        if: ${{ !inputs.stage && !cancelled() }}
      - run: |
          echo "LOG_SUFFIX=-$(echo "$STAGES" | tr : -)" >>"$GITHUB_ENV"
          make test-full
        if: inputs.stage
        env:
          STAGES: ${{ inputs.stage }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs${{ env.LOG_SUFFIX }}
          # The fuzz stage writes a failing input beside the test.
          path: |
            build/logs
            **/testdata/fuzz

  # The README allows the Go of go.mod, and every later one. The first-run stage covers the newest in a full run.
  other-go:
    if: ${{ !inputs.stage }}
    strategy:
      fail-fast: false
      matrix:
        go: ["1.26.8", stable]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: ${{ matrix.go }}
          check-latest: true
          cache: false
      - run: make test STAGES="unit:quick unit:cli lint:vet"
