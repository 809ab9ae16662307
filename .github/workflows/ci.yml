name: CI
on:
  push:
    branches: [main] # release.yml checks a tag
  pull_request:
permissions:
  contents: read
jobs:
  run:
    uses: ./.github/workflows/check.yml
    with: {script: .ci/run}
