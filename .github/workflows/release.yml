# Publishes the binaries and the image of a version. docs/contributing/development.md says how to cut a release.
name: Release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"] # not the tags of other modules, such as contrib/otel/v0.5.0
permissions:
  contents: read
jobs:
  check:
    uses: ./.github/workflows/check.yml
    with: {script: .ci/run}
  binaries:
    needs: check
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true, cache: false}
      - run: test "$(.ci/version)" = "$GITHUB_REF_NAME"
      - run: .ci/dist-check
      - run: |
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "$GITHUB_REF_NAME" \
            --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
        env:
          GH_TOKEN: ${{ github.token }}
  image:
    needs: binaries
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: |
          docker buildx create --use
          docker buildx build --push --file docker/Dockerfile --platform linux/amd64,linux/arm64 \
            --build-arg VERSION="$GITHUB_REF_NAME" --build-arg COMMIT="$(git rev-parse HEAD)" \
            --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --tag "ghcr.io/${GITHUB_REPOSITORY,,}:$GITHUB_REF_NAME" .
