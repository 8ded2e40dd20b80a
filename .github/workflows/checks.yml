name: Checks

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    name: ${{ matrix.script }}
    strategy:
      fail-fast: false
      matrix:
        script: ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '[".ci/run"]' || '["tests/long"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The comparisons need Debian 12's Redis 7.0.
      image: rust:1.100.1-bookworm
      # Tests make network namespaces and mount small disks. `--init` reaps the processes that they kill.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # tests/long upgrades from the program and the Helm chart of earlier releases.
          fetch-depth: ${{ matrix.script == 'tests/long' && '0' || '1' }}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.5
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26.15.1
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          environment-name: languages
          create-args: python=3.15 openjdk=25
          init-shell: bash
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - shell: bash -leo pipefail {0}
        run: bash ${{ matrix.script }}
      - if: failure() && matrix.script == 'tests/long'
        uses: actions/upload-artifact@v6
        with:
          name: fuzz-inputs
          path: fuzz/.workspace/artifacts
          include-hidden-files: true
          if-no-files-found: ignore

  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - run: |
          source .ci/pins
          install_programs "$RUNNER_TEMP/programs" cargo-deny
          cargo-deny --locked check advisories
