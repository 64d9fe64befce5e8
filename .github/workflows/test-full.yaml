# Each stage of make test-full is a job, because all of them together exceed GitHub's time limit for one job.
# "Re-run failed jobs" resumes a run.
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
          go-version: "1.26"
          cache: false
      - id: list
        shell: bash
        run: |
          stages=$(make -s stages | jq -cnR '[inputs | split(" ")[0]]')
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.plan.outputs.stages) }}
    uses: ./.github/workflows/test.yaml
    with:
      stage: ${{ matrix.stage }}
