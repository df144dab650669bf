---
name: Install the clients' toolchains
description: Puts the Java, Maven, Node.js and Rust that test-clients needs on the PATH. The runner's own are older.
runs:
  using: composite
  steps:
    - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880  # v6.3.0
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020  # v7.0.0
      with:
        node-version: "26"
    - name: Install Maven
      shell: bash
      env:
        VERSION: 3.10.3
      run: |
        mvn --batch-mode --quiet dependency:unpack -DoutputDirectory="$RUNNER_TEMP" \
          -Dartifact="org.apache.maven:apache-maven:$VERSION:tar.gz:bin" -DmarkersDirectory="$RUNNER_TEMP/markers"
        echo "$RUNNER_TEMP/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"
    # Tests run as root, for whom rustup's proxies find no toolchain, so the PATH gets the toolchain itself.
    - name: Install Rust
      shell: bash
      env:
        VERSION: "1.100"
      run: |
        rustup toolchain install "$VERSION" --profile minimal --no-self-update
        dirname "$(rustup which --toolchain "$VERSION" cargo)" >>"$GITHUB_PATH"
