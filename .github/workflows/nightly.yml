name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The earlier releases are built from their commits.
          persist-credentials: false
      # ci.yml saves this cache.
      - uses: actions/cache/restore@v5
        with:
          path: |
            .cache/oracle
            .cache/released
          key: programs-${{ hashFiles('scripts/oracle', 'scripts/fetch/released', 'tests/oracle/*/go.sum') }}
          restore-keys: programs-
      # The limit allows 90 minutes for the build, and an hour for the last test.
      - run: .ci/hosted scripts/soak --minutes 180 --shard ${{ matrix.shard }}/${{ strategy.job-total }}
        timeout-minutes: 330
      # An artifact cannot have colons in its file names, and the logs are named after the tests.
      - if: failure()
        run: sudo tar -czf soak.tar.gz target/soak
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: soak-${{ matrix.shard }}
          path: soak.tar.gz
          retention-days: 14

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/hosted scripts/package/audit advisories
