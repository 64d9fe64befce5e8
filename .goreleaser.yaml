# Run by `make release`, which sets KITH_VERSION and KITH_IMAGE, and has written the image, chart and manifests to build/release.
version: 2
project_name: kith
dist: build/goreleaser

snapshot:
  version_template: '{{ trimprefix .Env.KITH_VERSION "v" }}'

builds:
  - main: ./cmd/kith
    env: [CGO_ENABLED=0]
    flags: [-trimpath, -buildvcs=false]
    ldflags: ["-s -w -X main.version={{ .Env.KITH_VERSION }} -X main.image={{ .Env.KITH_IMAGE }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"
    targets: [linux_amd64_v1, linux_arm64_v8.0, darwin_amd64_v1, darwin_arm64_v8.0, windows_amd64_v1]

archives:
  - name_template: "kith-{{ .Env.KITH_VERSION }}-{{ .Os }}-{{ .Arch }}"
    formats: [tar.gz]
    format_overrides:
      - {goos: windows, formats: [zip]}
    files:
      - src: LICENSE
        info: {owner: root, group: root, mtime: "{{ .CommitDate }}"}

sboms:
  - artifacts: archive
    env: [SYFT_CHECK_FOR_APP_UPDATE=false]
    args: [$artifact, --output, spdx-json=$document]

checksum:
  name_template: checksums.txt
  extra_files:
    - glob: build/release/*

krews:
  - name: kith
    homepage: https://github.com/kithnet/kith
    short_description: Install and troubleshoot the Kith pod network
    description: |
      Checks a cluster for Kith, installs it or migrates to it, traces connections, and evaluates network policies.
    url_template: "https://github.com/kithnet/kith/releases/download/{{ .Env.KITH_VERSION }}/{{ .ArtifactName }}"
    repository: {owner: kubernetes-sigs, name: krew-index}
    skip_upload: true

release:
  github: {owner: kithnet, name: kith}
