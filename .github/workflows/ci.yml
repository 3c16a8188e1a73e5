# SPDX-License-Identifier: Apache-2.0
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

env:
  CCACHE_DIR: /tmp/ccache
  CCACHE_MAXSIZE: 1G

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  dev:
    name: ${{ matrix.command }} on ${{ matrix.image }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - image: debian:12
            command: ${{ github.event_name == 'schedule' && './dev test --all' || '.ci/run' }}
          - image: debian:13
            command: ${{ github.event_name == 'schedule' && './dev test --ci' || './dev test' }}
          - image: debian:12
            command: ./dev lint
          - image: debian:12
            command: ./dev docs
          - image: ubuntu:24.04
            command: ./dev demo && ./dev test
    container:
      image: ${{ matrix.image }}
      # Docker's default profile blocks io_uring, and the tests create namespaces and mount loop devices.
      # --init reaps the processes whose parent a test has killed.
      options: --privileged --init
    steps:
      # Without git, the checkout would not be a repository. Without zstd, the release workflow could not read the cache.
      - run: apt-get update -q && apt-get install -q -y --no-install-recommends ca-certificates git zstd
      # ./dev installs GCC, CMake and Node.js with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # A saved cache never changes, so each commit saves a new one and starts from the latest.
      - uses: actions/cache@v4
        with:
          path: ${{ env.CCACHE_DIR }}
          key: ccache-${{ matrix.image }}-${{ strategy.job-index }}-${{ github.sha }}
          restore-keys: ccache-${{ matrix.image }}-${{ strategy.job-index }}-
      - run: ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ strategy.job-index }}
          path: build/*/meson-logs/testlog-*.txt
          if-no-files-found: ignore

  conda:
    name: ./dev test in the conda environment
    runs-on: ubuntu-22.04 # Its own packages are too old.
    timeout-minutes: 120
    defaults:
      run:
        shell: bash -el {0}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-file: environment.yml
      - uses: actions/cache@v4
        with:
          path: ${{ env.CCACHE_DIR }}
          key: ccache-conda-${{ github.sha }}
          restore-keys: ccache-conda-
      - run: ./dev demo
      - run: ./dev test
      - name: Open and replay the data that Debian's build wrote
        run: meson test -C build/main --print-errorlogs golden
