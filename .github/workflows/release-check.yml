# `make release-check`, with a job for each stage. This workflow has not run yet: only actionlint has checked it.
name: Release check

on:
  schedule:
    - cron: "17 2 * * 0"
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stages:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - id: list
        run: python3 -c 'import json, scripts.checks as c; print("names=" + json.dumps(list(c.STAGES)))' >>"$GITHUB_OUTPUT"

  check:
    name: ${{ matrix.stage }}
    needs: stages
    runs-on: ubuntu-24.04
    # The stages need Debian's packages, and some need root, mounts and network namespaces.
    container:
      image: debian:13
      options: --privileged --init
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.stages.outputs.names) }}
    env:
      STAGE: ${{ matrix.stage }}
      TRIAL: ${{ github.ref_type != 'tag' && '1' || '' }}
    steps:
      - run: apt-get update && apt-get install --yes build-essential bzip2 ca-certificates curl git
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      # Debian's own Python is too old for coord.
      - run: |
          micromamba create --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
          echo PYTHON=/opt/python/bin/python >>"$GITHUB_ENV"
      - run: make release-check STAGES="$STAGE"
      - if: matrix.stage == 'release'
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
