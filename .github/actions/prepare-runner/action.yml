---
name: Prepare the runner
description: Lets tests run as root on a disposable Ubuntu runner, with enough disk space for local clusters.
runs:
  using: composite
  steps:
    - name: Free disk space
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /usr/share/swift
    - name: Let root and the users of services read the checkout
      shell: bash
      run: |
        sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
        sudo git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"
        chmod o+x "$HOME"
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0  # v7.1.0
      with:
        python-version-file: .python-version
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e  # v7.0.0
      with:
        go-version: "1.27"
        cache: false
    - name: Install the system packages
      shell: bash
      run: |
        sudo bash scripts/test-packages.sh
        sudo apt-get install -y -qq python3-venv
