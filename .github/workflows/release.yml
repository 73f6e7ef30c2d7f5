# Builds, tests and publishes the release of a tag such as v3.1.0. Started by hand, it publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/ci.yml

  linux:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      # Its C library is the oldest one that the tarball and the .deb accept.
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - name: Install the tools for the profile, and the current C library and root certificates
        run: |
          rustup component add llvm-tools
          llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
          apt-get update
          apt-get install --yes --no-install-recommends "clang-$llvm" libc6-dev ca-certificates tzdata
      - if: github.event_name == 'push'
        run: bash .ci/run check-tag "$GITHUB_REF_NAME"
      - run: bash .ci/run dist check-dist dist-sources
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: |
            target/dist/dgate?*
            target/dist/image-*.tar
            target/dist/Containerfile
            target/dist/compose.yaml

  macos:
    runs-on: macos-15
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust, and the GNU tools that the scripts use
        run: |
          rustup default 1.100
          rustup component add llvm-tools
          brew install just bash coreutils findutils gnu-sed gnu-tar grep
          for tool in coreutils findutils gnu-sed gnu-tar grep; do
            echo "$(brew --prefix "$tool")/libexec/gnubin" >>"$GITHUB_PATH"
          done
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: just dist check-dist
      - uses: actions/upload-artifact@v6
        with:
          name: macos
          path: target/dist/dgate-*-apple-darwin*

  publish:
    if: github.event_name == 'push'
    needs: [checks, linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The other tags decide whether this release is the latest.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: target/artifacts
      - name: Put the packages of all platforms into one folder
        run: mkdir target/packages && find target/artifacts -type f -exec mv {} target/packages \;
      - run: pipx install rust-just==1.59.0
      - name: Log in to the registry
        run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - run: just publish "$GITHUB_REF_NAME" target/packages "ghcr.io/$GITHUB_REPOSITORY"
