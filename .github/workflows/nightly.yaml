# Runs each suite of .ci/nightly in a job of its own.
name: nightly
on:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency: nightly
defaults:
  run: {shell: bash}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          suites=$(.ci/nightly --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "suites=$suites" >>"$GITHUB_OUTPUT"

  suite:
    name: ${{ matrix.suite }}
    needs: list
    strategy:
      fail-fast: false
      # Leaves runners for the checks of changes.
      max-parallel: 10
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The tests need Debian 12 and root: they mount disk images and make network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      # The tests of upgrades build older commits.
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/go/go.mod
          cache-dependency-path: tests/go/**/go.sum
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none, micromamba-binary-path: /usr/local/bin/micromamba}
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy
      # All jobs use the compiled dependencies of one suite that builds nothing else.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: nightly
          save-if: ${{ matrix.suite == 'append' }}
      - run: .ci/nightly "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}
