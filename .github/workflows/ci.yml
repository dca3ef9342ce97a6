# All steps of a check are in .ci/run, so that it runs the same on any machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [default, cli, others, checks]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # tests run earlier releases
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11" # the oldest that is supported
      - uses: actions/setup-node@v5
        with:
          node-version: "20.20.2" # the bundle for apps depends on its version of Unicode
      - uses: mamba-org/setup-micromamba@v2 # .ci/run takes some programs from conda-forge
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.part }}
