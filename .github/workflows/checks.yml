# The checks are in the scripts, so that they run the same way on every machine. See CONTRIBUTING.md.
name: checks

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # Lints and counts of instructions change with the compiler.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-go@v7
        with:
          go-version-file: examples/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v3
      # With this sysroot, the binary also starts in the fresh Debian 12 of the steps `packages` and `container`.
      - name: Install GCC and Python
        run: |
          micromamba create --yes --prefix "$RUNNER_TEMP/tools" --channel conda-forge gxx=16 sysroot_linux-64=2.34 python=3.15
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - name: Check a pull request
        if: github.event_name == 'pull_request'
        run: ./scripts/test.sh format lints default
      - name: Allow the namespaces that some steps use
        if: github.event_name != 'pull_request'
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run all checks
        if: github.event_name != 'pull_request'
        run: ./.ci/run
      - name: Check the packages
        if: ${{ !cancelled() && contains(fromJSON('["schedule", "workflow_dispatch"]'), github.event_name) }}
        run: TEST_BINARY="$HOME/.cache/starling/target/release/starling" ./scripts/test.sh release
      - name: Check advisories
        if: ${{ !cancelled() }}
        run: ./scripts/test.sh advisories
