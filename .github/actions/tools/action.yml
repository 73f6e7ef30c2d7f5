name: Tools
description: Prepares a Debian container with Rust for .ci/run, which installs the rest

runs:
  using: composite
  steps:
    # The checkout belongs to the user of the runner, and the container runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/setup-node@v5
      with:
        node-version: 26
    # conda-forge has few of the programs for ARM64.
    - if: runner.arch == 'X64'
      uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
