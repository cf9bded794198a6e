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
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the compiler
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
      - name: Check advisories
        if: ${{ !cancelled() }}
        run: ./scripts/test.sh advisories
