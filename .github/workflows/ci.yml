# All steps of a check are in .ci/run, so that it runs the same on any machine. Only qemu and Wine are installed here.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "17 2 * * 6"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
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

  scheduled:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    container: # the check systemd needs root on Debian, and others need namespaces
      image: python:3.11-bookworm
      options: --privileged --init
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: [weekly, long=checks, long=faults, long=real-defects, long=seeds, long=lowest, long=platforms, long=shapes]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-node@v5
        with:
          node-version: "20.20.2"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --system safe.directory '*' # the checkout belongs to the runner's user
      - run: apt-get update
      - run: apt-get install --yes qemu-system-x86 mmdebstrap nbdkit xfsprogs wine wine64
      - run: .ci/run ${{ matrix.part }}
