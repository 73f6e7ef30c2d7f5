# Runs the stages of `bash .ci/run`, with `memcheck` and `image`, as parallel jobs. Stages that share a build share a job.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  stages:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-24.04
    timeout-minutes: 50
    env:
      DGATE_FULL_TESTS: "1"
    container:
      image: rust:1.100-bookworm
      # The tests make namespaces and containers, and some of them leave orphans to process 1.
      options: --privileged --init --cgroupns=host
    strategy:
      fail-fast: false
      matrix:
        stages:
          - check-fmt check-docs check-scripts check-shared-build lint deny clippy api
          - check-minimal check-fuzz python kubernetes
          - install image memcheck program
          - node
          - programs rust
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ strategy.job-index }}
      - run: bash .ci/run ${{ matrix.stages }}
