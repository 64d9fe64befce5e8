name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests install Debian packages, and create namespaces, mounts and cgroups.
    container:
      image: golang:1.26-bookworm
      options: --privileged --cgroupns=host
      # Test nodes mount overlayfs, whose upper layer cannot be on the container's own overlayfs.
      volumes: ["/mnt/kith:/root/.cache/kith"]
    timeout-minutes: 150
    env:
      KITH_CACHE: /root/.cache/kith
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compat and upgrade stages build earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make test
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: build/logs
