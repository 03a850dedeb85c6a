name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The earlier releases are built from their commits.
          persist-credentials: false
      - uses: actions/cache/restore@v5
        id: programs
        with:
          path: |
            .cache/oracle
            .cache/released
          key: programs-${{ hashFiles('scripts/oracle', 'scripts/fetch/released', 'tests/oracle/*/go.sum') }}
          restore-keys: programs-
      # The programs are cached before the tests run, so that a failure does not discard them.
      - if: steps.programs.outputs.cache-hit != 'true'
        run: .ci/hosted sh -c 'scripts/oracle && scripts/fetch/released --build'
      - if: steps.programs.outputs.cache-hit != 'true'
        uses: actions/cache/save@v5
        with:
          path: |
            .cache/oracle
            .cache/released
          key: ${{ steps.programs.outputs.cache-primary-key }}
      - run: .ci/hosted .ci/run
