# All parts together would exceed GitHub's limit of 6 hours for a job, so each gets a job of its own.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - id: list
        shell: bash # with pipefail
        run: |
          parts=$(.ci/nightly --list | jq --raw-input --null-input --compact-output '[inputs] | unique')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"
  nightly:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/check.yml
    with:
      script: .ci/nightly
      part: ${{ matrix.part }}
