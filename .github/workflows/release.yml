# This workflow has never run. docs/internals/releasing.md lists the settings that it needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # scripts/release compares the tags with the version.
          persist-credentials: false
      # The container sees only the checkout, where git ignores .cache.
      - env:
          KEY: ${{ secrets.MINISIGN_KEY }}
          CONTACT: ${{ vars.RELEASE_CONTACT }}
        run: |
          mkdir -p .cache
          trap 'rm -f .cache/release.key' EXIT
          (umask 077 && printf '%s\n' "${KEY:?set the secret MINISIGN_KEY}" >.cache/release.key)
          .ci/hosted scripts/release --base-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download" \
            --sign-key .cache/release.key --contact "${CONTACT:?set the variable RELEASE_CONTACT}"
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: target/dist/${{ github.ref_name }}
          if-no-files-found: error

  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: release
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)." ./*
