name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test-full.yaml

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write # the GitHub release
      packages: write # the image and chart
      id-token: write # keyless signing
    env:
      VERSION: ${{ github.ref_name }}
    steps:
      # Image names must be in lowercase, unlike the names of GitHub accounts.
      - name: Choose the registry
        run: echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: sigstore/cosign-installer@v4.0.0
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make release
      - run: make publish
      - name: Sign the image, the chart and the checksums
        working-directory: build/release
        run: |
          cosign sign --yes --recursive "$(cat image.txt)"
          cosign sign --yes "$REGISTRY/charts/kith:${VERSION#v}"
          cosign sign-blob --yes --bundle checksums.txt.sigstore.json checksums.txt
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$VERSION" --draft --verify-tag --generate-notes build/release/*
