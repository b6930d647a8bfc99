# What each change has to pass. This workflow has not run yet: only actionlint has checked it.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    name: ${{ matrix.stages }} (${{ matrix.os }})
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04]
        stages: [test, test-slow test-processes test-simulated, ui site, release]
        include:
          - { os: macos-latest, stages: test }
    env:
      STAGES: ${{ matrix.stages }}
      # Between releases, the changelog has no date.
      TRIAL: "1"
    steps:
      - uses: actions/checkout@v5
        with:
          # Tests of upgrades take the earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - if: contains(matrix.stages, 'test-processes') || matrix.stages == 'release'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # On Linux, each stage installs what it lacks.
      - if: runner.os == 'macOS'
        run: brew install nginx node
      - run: xargs python3 -m scripts.checks <<<"$STAGES"
