# Each stage of make test-full is a job, because all of them together exceed GitHub's time limit for one job.
# "Re-run failed jobs" resumes a run, for as long as the artifact of the job programs is kept.
name: Full test

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - id: list
        shell: bash
        run: |
          stages=$(make -s stages | jq -cnR '[inputs | split(" ")[0]]')
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  # Compiles Kubernetes and the clusters' other programs once for all stages.
  programs:
    runs-on: ubuntu-24.04
    # This must be the image of test.yaml, because a program's cache key includes the Go version.
    container: golang:1.27-bookworm
    timeout-minutes: 90
    env:
      KITH_CACHE: /root/.cache/kith
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make cluster-programs
      # An artifact does not keep file modes.
      - run: tar -C "$KITH_CACHE" -cf programs.tar artifacts
      - uses: actions/upload-artifact@v4
        with:
          name: programs
          path: programs.tar
          overwrite: true
          retention-days: 7

  stage:
    needs: [plan, programs]
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.plan.outputs.stages) }}
    uses: ./.github/workflows/test.yaml
    with:
      stage: ${{ matrix.stage }}
