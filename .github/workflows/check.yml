# Runs a script of .ci/ on a machine that has what it needs. The other workflows call this one.
name: Check
on:
  workflow_call:
    inputs:
      script: {type: string, required: true}
      part: {type: string, default: ""}
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04 # it has Maven, PostgreSQL and Chrome
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false} # the checks build earlier releases
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true, cache-dependency-path: "**/go.sum"}
      - uses: actions/setup-java@v6
        with: {distribution: temurin, java-version: "25", cache: maven}
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - if: inputs.script == '.ci/nightly' && inputs.part == 'sim'
        name: Resume after the seeds of the night before
        uses: actions/cache@v6
        with:
          path: tmp/simulation.txt
          key: simulation-${{ github.run_id }}
          restore-keys: simulation-
      - name: ${{ inputs.script }} ${{ inputs.part }}
        run: '"$script" ${part:+"$part"}'
        env:
          script: ${{ inputs.script }}
          part: ${{ inputs.part }}
          CHROMIUM: google-chrome # Ubuntu's AppArmor allows Chrome's sandbox, but not that of this machine's Chromium
      - if: failure()
        name: Keep the histories of failed seeds
        uses: actions/upload-artifact@v7
        with:
          name: histories-${{ inputs.part }}
          path: tmp/combine
          if-no-files-found: ignore
