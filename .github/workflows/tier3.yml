---
# The third test tier, with the long variant of each suite.
# Each job has its own runner, because a runner has four cores and stops after six hours.
name: Third tier
on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: tier3-${{ github.ref }}
jobs:
  test:
    name: ${{ matrix.suites }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - suites: test-component test-simulated-clouds
          - suites: test-operators test-clients
          - suites: test-layouts test-first-run test-air-gap
          - suites: test-clusters
          - suites: test-ha test-single-node
          - suites: test-years test-volumes
            packages: postgresql
          - suites: test-distributions
          - suites: test-conformance test-program-versions
          - suites: test-gateway test-flannel
          - suites: test-vm
            packages: openssh-server
          - suites: test-servers
            packages: openssh-server qemu-system-arm qemu-user-static arch-test
          - suites: test-upstream
          - suites: test-parity test-opensearch
          - suites: test-chaos test-growth test-unit test-sanitizers
          - suites: test-convergence
          - suites: test-interruptions test-interleavings
          - suites: test-platform
          - suites: test-soak
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1  # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0  # The upgrade tests install earlier releases from the history.
      - uses: ./.github/actions/prepare-runner
      - uses: ./.github/actions/client-toolchains
        if: contains(matrix.suites, 'test-clients')
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476  # v3.0.0
        with:
          init-shell: none
      - name: Install the packages that only these suites need
        if: matrix.packages
        env:
          PACKAGES: ${{ matrix.packages }}
        run: xargs sudo apt-get install -y -qq <<<"$PACKAGES"
      - name: Run the suites
        env:
          SUITES: ${{ matrix.suites }}
        run: |
          sudo env "PATH=$PATH" "JAVA_HOME=$JAVA_HOME" CI=true make test-all TIER=3 FULL=1 RERUN=1 KEEP_GOING=1 \
            SUITES="$SUITES"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f  # v7.0.0
        if: always()
        with:
          name: junit-${{ matrix.suites }}
          path: build/junit/

  # These tests boot Debian's kernel with the programs of the system that they run on.
  emulated:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged
    steps:
      - name: Install the packages
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends ca-certificates git make python3-venv linux-image-amd64 \
            nfs-kernel-server open-iscsi tgt multipath-tools udev secilc selinux-utils
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1  # v7.0.1
        with:
          persist-credentials: false
      - name: Run the suite
        env:
          CI: "false"  # The IPVS test skips itself where the runner's kernel has IPVS, because tier 2 covers it there.
        run: make test-emulated
