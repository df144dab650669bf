---
# The first two test tiers, as `.ci/run` runs them.
name: Test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        target: [test, test-tier2]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1  # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0  # The upgrade tests install earlier releases from the history.
      - uses: ./.github/actions/prepare-runner
      - name: Run the tests
        env:
          TARGET: ${{ matrix.target }}
        run: sudo env "PATH=$PATH" CI=true make "$TARGET"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f  # v7.0.0
        if: always()
        with:
          name: junit-${{ matrix.target }}-${{ matrix.runner }}
          path: build/junit/
