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
    name: ${{ matrix.stages }} (${{ matrix.os }}, Python ${{ matrix.python }})
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
        stages: [test, test-slow test-processes test-simulated]
        include:
          - { os: macos-latest, python: "3.15", stages: test }
          - { os: ubuntu-24.04, python: "3.15", stages: ui site }
          - { os: ubuntu-24.04, python: "3.15", stages: release }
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
          python-version: ${{ matrix.python }}
      - if: contains(matrix.stages, 'test-processes')
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # On Linux, each stage installs what it lacks.
      - if: runner.os == 'macOS'
        run: brew install nginx node
      - run: xargs python3 -m scripts.checks <<<"$STAGES"
