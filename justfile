# The project's commands. `just verify` is what `.ci/run` runs.

set shell := ["bash", "-euo", "pipefail", "-c"]

# Raises the default CPU limit of modules in debug builds, as tests/run does.
export DGATE_TEST_LIMITS := "1"

# List the recipes
[private]
@default:
    just --list --unsorted

# Run the CI checks except `memcheck` and `image`, without changing files, and print the time of each stage; the tests run last
verify:
    #!/usr/bin/env bash
    set -euo pipefail
    logs=${CARGO_TARGET_DIR:-target}/verify
    rm -rf "$logs" && mkdir -p "$logs"

    # stages RECIPE…: runs the recipes one after another, until one fails
    stages() {
        for recipe; do
            local begun=$SECONDS
            just --no-deps "$recipe" 2>&1 | tee "$logs/$recipe.log"
            printf '%5d s  %s\n' $((SECONDS - begun)) "$recipe" | tee -a "$logs/times"
        done
    }

    stages check-fmt check-docs check-scripts check-shared-build lint deny binary
    # The suites of the binary mostly wait, so everything that compiles runs beside them with the lowest priority.
    trap wait EXIT
    (renice -n 19 -p $BASHPID >/dev/null && stages build-tests clippy check-fuzz api check-minimal program) >"$logs/builds" &
    builds=$!
    stages node install python kubernetes programs
    wait $builds || { cat "$logs/builds"; exit 1; }
    cat "$logs/builds"
    stages rust

    printf '\nStages:\n%s\n%5d s  in total\n\n' "$(cat "$logs/times")" $SECONDS
    grep --no-filename ' Summary ' "$logs/programs.log" "$logs/rust.log"

# Format, and apply the automatic fixes of Biome and clippy
fix:
    cargo fmt --all
    [ ! -d tests/node/node_modules ] || tests/node/node_modules/.bin/biome check --write
    cargo clippy --workspace --all-targets --locked --fix --allow-dirty --allow-staged

# Run all tests, or those that ARGS select: `just test retry`, or `just test -p dgate-core retry`
[positional-arguments]
test *ARGS:
    cargo nextest run --locked {{ if ARGS =~ '(^| )(-p|--package)' { "-p dgate-features" } else { "--workspace" } }} --tests "$@"

# Run the tests in tests/it whose names contain FILTER. `just it admin::auth` builds only the test program that has the folder `admin`
it FILTER:
    #!/usr/bin/env bash
    set -euo pipefail
    filter={{ quote(FILTER) }}
    programs=$(grep -lxF "mod ${filter%%::*};" tests/it/*.rs || ls tests/it/[a-z]*.rs)
    targets=$(basename -s .rs $programs | sed 's/^/--test=/')
    cargo build --locked --workspace --bin dgate $targets
    DGATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/dgate") cargo nextest run --locked --workspace $targets "$filter"

# Run a fuzz target with libFuzzer: requests, responses, paths, cookies, proxy_protocol, config or messages. ARGS go to libFuzzer
fuzz TARGET SECONDS="600" *ARGS:
    #!/usr/bin/env bash
    set -euo pipefail
    target=${CARGO_TARGET_DIR:-target}/fuzz
    host=$(rustc --print host-tuple)
    flags="--cfg dgate_fuzz -Cpasses=sancov-module"
    for option in level=3 inline-8bit-counters pc-table trace-compares; do
        flags+=" -Cllvm-args=-sanitizer-coverage-$option"
    done
    cp Cargo.lock tests/fuzz/
    # With --target, build scripts and macros do not get the flags.
    RUSTFLAGS=$flags cargo build --manifest-path tests/fuzz/Cargo.toml --target "$host" --target-dir "$target"
    export DGATE_FUZZ={{ quote(TARGET) }}
    export DGATE_FUZZ_DIR=$target/$DGATE_FUZZ
    "$target/$host/debug/dgate-fuzz" -max_total_time={{ quote(SECONDS) }} -max_len=4096 -len_control=20 -timeout=30 \
        -print_final_stats=1 -dict="$DGATE_FUZZ_DIR/words" -artifact_prefix="$DGATE_FUZZ_DIR/" {{ ARGS }} "$DGATE_FUZZ_DIR/corpus"

# Build the optimized binaries, target/release/dgate and target/release/dgate-controller
build:
    cargo build --release --locked -p dgate
    cargo build --release --locked -p dgate-controller

# Run three local nodes until Ctrl-C, with their files in DIR: proxies on 8081 to 8083, Admin APIs on 9081 to 9083
cluster DIR="target/cluster":
    #!/usr/bin/env bash
    set -euo pipefail
    dgate=${DGATE_BIN:-${CARGO_TARGET_DIR:-target}/debug/dgate}
    [ -n "${DGATE_BIN:-}" ] || cargo build --locked -p dgate --bin dgate
    dir={{ quote(DIR) }}
    umask 077
    mkdir -p "$dir"
    secret=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
    trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
    for id in 1 2 3; do
        join="seeds: [127.0.0.1:9091]"
        [ $id != 1 ] || join="bootstrap: true"
        cat >"$dir/node$id.yaml" <<END
    version: 1
    node: { id: $id }
    storage: { path: node$id }
    proxy: { listen: 127.0.0.1:808$id }
    admin: { listen: 127.0.0.1:908$id }
    cluster: { listen: 127.0.0.1:909$id, secret: "$secret", $join }
    END
        "$dgate" serve -c "$dir/node$id.yaml" &
        echo "node $id: process $!, proxy http://127.0.0.1:808$id, Admin API http://127.0.0.1:908$id"
    done
    wait

# Run one gateway for MINUTES with traffic, changes and reloads, and fail if memory, descriptors, storage or series grow
soak MINUTES="60":
    [ -n "${DGATE_BIN:-}" ] || cargo build --release --locked -p dgate
    DGATE_BIN=${DGATE_BIN:-${CARGO_TARGET_DIR:-target}/release/dgate} node tests/soak/main.ts {{ quote(MINUTES) }}

# Build the starters of five frameworks and a Worker with large packages, and serve them. NAME selects some
frameworks NAME=".":
    [ -n "${DGATE_BIN:-}" ] || cargo build --locked -p dgate --bin dgate
    node --test --test-reporter=spec --test-name-pattern={{ quote(NAME) }} tests/frameworks/frameworks.test.ts

# Call real applications through the gateway with real clients, before a release. It needs Python 3.11. SUITES selects some: gemini, models, openapi
interop *SUITES:
    [ -n "${DGATE_BIN:-}" ] || cargo build --locked -p dgate --bin dgate
    [ -d tests/node/node_modules ] || npm --prefix tests/node ci --no-audit --no-fund --ignore-scripts
    node tests/interop/main.ts {{ SUITES }}

# Compare CPU time, latency and memory with nginx, HAProxy, Caddy, Traefik, Lua and workerd; `just compare --help` lists the scenarios
[positional-arguments]
compare *ARGS:
    @[ -d tests/node/node_modules ] || npm --prefix tests/node ci --no-audit --no-fund --ignore-scripts >&2
    @exec node tests/compare/main.ts "$@"

# Make the images of the dashboard and the developer portal, in five minutes
screenshots:
    [ -n "${DGATE_BIN:-}" ] || cargo build --release --locked -p dgate
    [ -d tests/node/node_modules ] || npm --prefix tests/node ci --no-audit --no-fund --ignore-scripts
    export DGATE_BIN=$(realpath "${DGATE_BIN:-${CARGO_TARGET_DIR:-target}/release/dgate}") && cd tests/node && \
        node screenshots.ts && \
        SCREENSHOTS=../../docs/images node --test portal.test.js && \
        SCREENSHOTS=../../docs/images node --test --test-name-pattern=DevTools debugger.test.js

# Build the packages in target/dist: tarballs, a .deb, the files of a container image, the Helm chart, npm packages, dependencies and checksums
dist:
    binary=$(dgate/dist/optimize) && dgate/dist/pack "$binary" target/dist

# Build the npm packages of model-prices and developer-portal in target/npm. `just dist` includes them
dist-npm:
    mkdir -p target/npm && dgate/dist/npm-packages target/npm

# Test the packages that `just dist` has built. The image needs root, and the programs that .ci/run installs
check-dist:
    dgate/dist/test target/dist tarball {{ if os() == "linux" { "static deb image" } else { "" } }}

# Add the sources of glibc and BusyBox to target/dist, because their licences require them in a release
dist-sources:
    dgate/dist/sources target/dist

# Check that TAG, such as v3.1.0, names the version of the workspace, and that the changelog has its date
check-tag TAG:
    #!/usr/bin/env bash
    set -euo pipefail
    tag={{ quote(TAG) }}
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
    [ "$tag" = "v$version" ] || { echo "the tag is $tag, but Cargo.toml has the version $version" >&2; exit 1; }
    grep --quiet "^## $version ([0-9-]*)$" CHANGELOG.md || { echo "CHANGELOG.md needs the heading \`## $version (DATE)\`" >&2; exit 1; }

# Publish the packages of all platforms in FOLDER as the release TAG, with the image in the registry's REPOSITORY
publish TAG FOLDER REPOSITORY: (check-tag TAG)
    dgate/dist/publish {{ quote(TAG) }} {{ quote(FOLDER) }} {{ quote(REPOSITORY) }}

# Test all ways to install, before a release. `just verify` leaves out `cargo install --git`, which compiles everything again
check-install: binary
    dgate/dist/test "${CARGO_TARGET_DIR:-target}/debug/dgate"

# Run tests/run with all simulation seeds, then a rolling upgrade from the release PREVIOUS (a tag or commit)
check-release PREVIOUS:
    #!/usr/bin/env bash
    set -euo pipefail
    target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
    commit=$(git rev-parse --verify {{ quote(PREVIOUS + "^{commit}") }})
    if [ -n "${DGATE_PREVIOUS_BIN:-}" ]; then
        echo "using DGATE_PREVIOUS_BIN instead of building $commit"
    else
        previous=$target/previous/$commit
        mkdir -p "$previous"
        git archive "$commit" | tar -x -C "$previous"
        # In a shared target directory, cargo could mistake one release's crates for the other's.
        (cd "$previous" && CARGO_INCREMENTAL=0 cargo build --locked -p dgate --bin dgate --target-dir target)
        DGATE_PREVIOUS_BIN=$previous/target/debug/dgate
    fi
    DGATE_PREVIOUS_BIN=$(realpath "$DGATE_PREVIOUS_BIN")
    export DGATE_PREVIOUS_BIN DGATE_BIN=$target/debug/dgate
    status=0
    DGATE_FULL_TESTS=1 tests/run || status=1
    if cmp --silent "$DGATE_PREVIOUS_BIN" "$DGATE_BIN"; then echo "the previous binary is the current one" >&2; exit 1; fi
    cargo nextest run --workspace --locked --tests --profile rust --ignore-default-filter --no-tests fail \
        --status-level pass --run-ignored only cluster::faults::rolling_upgrade_
    exit $status

# Cross-compile for ARM64 Linux, and test the architecture-dependent parts under QEMU
check-arm64:
    tests/arm64/run

# Check on Linux that everything compiles for macOS. It needs the target aarch64-apple-darwin and `pip install ziglang`
check-macos:
    CC_aarch64_apple_darwin=$PWD/dgate/dist/macos-cc cargo check --workspace --all-targets --locked --target aarch64-apple-darwin

# Run the benchmarks of the packages; `just compare` measures the whole gateway
bench *ARGS:
    cargo bench --workspace --locked {{ ARGS }}

# Build the manual in docs/book, and the API documentation in target/doc
docs: rustdoc
    @if command -v mdbook >/dev/null; then mdbook build docs; \
    else echo "the book is not built: mdbook is not installed (cargo install mdbook --locked)"; fi

# Builds dgate and dgate-controller in target/debug. A small example gives the controller the features of the tests.
[private]
binary:
    cargo build --locked --workspace --bin dgate --bin dgate-controller --example request_id

# Check the formatting
[group('verify')]
check-fmt:
    cargo fmt --all --check

# Check that relative links in the docs lead to files, and that the summary lists every page
[group('verify')]
check-docs:
    #!/usr/bin/env bash
    set -euo pipefail
    wrong=0
    say() { echo "$1" >&2; wrong=1; }
    dgate/dist/check-links *.md .github/*.md docs/*.md docs/*/*.md plugins/*/README.md || wrong=1
    for page in docs/*.md docs/*/*.md; do
        name=${page#docs/}
        [ "$name" = SUMMARY.md ] || grep -qF "($name)" docs/SUMMARY.md || say "$page: not in docs/SUMMARY.md"
    done
    exit $wrong

# Check the shell scripts and the workflows, and that the workflow of CI has every stage
[group('verify')]
check-scripts:
    #!/usr/bin/env bash
    set -euo pipefail
    git grep -lIzE '^#!.*(/| )(ba)?sh$' -- ':!*.md' ':!*.rs' | xargs -0 shellcheck
    if command -v actionlint >/dev/null; then actionlint; else echo "SKIPPED: the workflows are not checked: actionlint is missing"; fi
    for stage in $(just --dump --dump-format json | jq -r '.recipes[] | select(any(.attributes[]; . == {group: "verify"})).name'); do
        grep --quiet -E "^ +- (.* )?$stage( |$)" .github/workflows/ci.yml || { echo "ci.yml lacks the stage $stage" >&2; exit 1; }
    done
    rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if grep -E 'image: rust:|rustup default ' .github/workflows/*.yml | grep --invert-match --fixed-strings "$rust"; then
        echo "these lines need Rust $rust, as in Cargo.toml" >&2
        exit 1
    fi

# Lint and type-check all TypeScript, JavaScript and Python. biome.jsonc, tsconfig.json and ruff.toml list the exclusions
[group('verify')]
lint:
    [ tests/node/node_modules -nt tests/node/package-lock.json ] || npm --prefix tests/node ci --no-audit --no-fund --ignore-scripts
    tests/node/node_modules/.bin/biome ci --error-on-warnings
    git ls-files '*tsconfig.json' | xargs -t -n 1 tests/node/node_modules/.bin/tsc --project
    PYTHONPATH=target/ci-tools/python python3 -m ruff check --no-cache
    PYTHONPATH=target/ci-tools/python python3 -m ruff format --check --no-cache

# Check that `cargo run` and the tests enable the same dependency features, so that they share one build
[group('verify')]
check-shared-build:
    #!/usr/bin/env bash
    set -euo pipefail
    features() { cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort --unique; }
    in_tests=$(features --workspace)
    in_binary=$(features --edges no-dev)
    different=$(comm -13 <(echo "$in_tests") <(echo "$in_binary"))
    [ -n "$different" ] || exit 0
    echo "the tests enable more features of these crates. Add the missing ones to tests/features/Cargo.toml:" >&2
    while read -r crate rest; do
        echo "  cargo run: $crate $rest"
        grep "^$crate " <<<"$in_tests" | sed 's/^/  tests:     /'
    done <<<"$different" >&2
    exit 1

# Check the dependencies for security advisories. It downloads the RustSec database
advisories:
    cargo deny --locked check advisories

# Check licenses, bans and sources of the dependencies if cargo-deny is installed
[group('verify')]
deny:
    @if command -v cargo-deny >/dev/null; then cargo deny --locked check licenses bans sources; \
    else echo "SKIPPED: dependencies are not checked against deny.toml: cargo-deny is not installed"; fi

# Run clippy with warnings as errors
[group('verify')]
clippy:
    @# With --all-targets, crates without unit tests would be checked again as benchmarks.
    RUSTC_WORKSPACE_WRAPPER=$PWD/tests/api/clippy cargo check --workspace --lib --bins --tests --examples --bench '*' --locked --keep-going

# Check the library without its default features
[group('verify')]
check-minimal:
    cargo clippy -p dgate --no-default-features --locked -- -D warnings
    @# Clippy does not link, so it misses this cause of linker errors.
    cargo tree -p dgate-core --no-default-features --locked --edges normal --invert once_cell --depth 0 --format '{f}' | grep -w std

# Check the library with each feature alone, before a release
check-features:
    for feature in admin cli cluster http3 js plugins redis seal sled telemetry tls wasm; do \
        cargo check -p dgate --no-default-features --features $feature --locked; \
    done
    cargo check -p dgate-controller --locked

# Check the program that runs the fuzz targets; the targets themselves are unit tests
[group('verify')]
check-fuzz:
    cp Cargo.lock tests/fuzz/
    cargo fmt --check --manifest-path tests/fuzz/Cargo.toml
    cargo clippy --quiet --manifest-path tests/fuzz/Cargo.toml --target-dir "${CARGO_TARGET_DIR:-target}/fuzz" -- -D warnings

# Check the API documentation and the types that it shows, and compare the public API with tests/golden/api; DGATE_BLESS=1 updates these files
[group('verify')]
api:
    #!/usr/bin/env bash
    set -euo pipefail
    target=${CARGO_TARGET_DIR:-target}
    lister=(--quiet --locked --manifest-path tests/api/Cargo.toml --target-dir "$target/api")
    cargo fmt --check --manifest-path tests/api/Cargo.toml
    cargo clippy "${lister[@]}" -- -D warnings
    rm -rf "$target"/doc/dgate*.json "$target/api/lists"
    # --examples turns on the features of the tests, so the crates that clippy has checked are reused.
    RUSTDOC=$PWD/tests/api/rustdoc RUSTDOCFLAGS="-D warnings -Z unstable-options --output-format json" \
        RUSTC_WORKSPACE_WRAPPER=$PWD/tests/api/clippy cargo doc --quiet --workspace --lib --examples --no-deps --locked
    public=(dgate dgate_core dgate_macros $(basename -a plugins/dgate-plugin-* | tr - _))
    cargo run "${lister[@]}" -- "$target/doc" "$target/api/lists" "${public[@]}"
    if [ -n "${DGATE_BLESS:-}" ]; then rm -rf tests/golden/api && cp -r "$target/api/lists" tests/golden/api; fi
    diff --recursive --unified=0 --new-file tests/golden/api "$target/api/lists" || {
        echo "the public API has changed. Give each removed or changed item a step in CHANGELOG.md, and run \`DGATE_BLESS=1 just api\`" >&2
        exit 1
    }

# Build the API documentation with warnings as errors
rustdoc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked

[private]
build-tests:
    tests/run --no-run

# Check that the program in the README compiles outside of this workspace
[group('verify')]
program: binary
    dgate/dist/test "${CARGO_TARGET_DIR:-target}/debug/dgate" program

# Test the training traffic and the packages with an unoptimized build
[group('verify')]
install: binary
    dgate/dist/train "${CARGO_TARGET_DIR:-target}/debug/dgate" 3
    dgate/dist/test "${CARGO_TARGET_DIR:-target}/debug/dgate" tarball deb
    cargo package --workspace --locked --no-verify --allow-dirty --quiet --offline

# Build the image from an unoptimized build, and run it and the compose files. It needs root and Podman (see .ci/run)
[group('verify')]
image: binary
    dgate/dist/test "${CARGO_TARGET_DIR:-target}/debug/dgate" image

# Test npm packages, logins, HTTP caching, monitoring, the dashboard and generated clients
[group('verify')]
node: binary
    [ tests/node/node_modules -nt tests/node/package-lock.json ] || npm --prefix tests/node ci --no-audit --no-fund --ignore-scripts
    npm --prefix tests/node/clients ci --no-audit --no-fund --ignore-scripts
    node --test --test-reporter=spec tests/compare/compare.test.ts
    DGATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/dgate") npm --prefix tests/node test

# Run a sample of the tests of modules under valgrind's memcheck. `just memcheck all` runs all
[group('verify')]
memcheck TESTS="sample": binary
    tests/memcheck/run "${CARGO_TARGET_DIR:-target}/debug/dgate" {{ TESTS }}

# Test the protocols with HAProxy, grpcio and aioquic. .ci/run installs them
[group('verify')]
python: binary
    #!/usr/bin/env bash
    set -euo pipefail
    export PYTHONPATH=$PWD/target/ci-tools/python PYTHONDONTWRITEBYTECODE=1
    DGATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/dgate") python3 -m pytest -q -rs -p no:cacheprovider tests/python

# Test the Helm chart and its controller. It needs root, and Helm, kube-apiserver and etcd (see .ci/run)
[group('verify')]
kubernetes: binary
    DGATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/dgate") node --test --test-reporter=spec tests/kubernetes

# Run the Rust tests that need further programs, such as Pebble
[group('verify')]
programs: binary
    DGATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/dgate") \
        cargo nextest run --workspace --locked --tests --profile rust --ignore-default-filter \
        -E 'not (default() | test(cluster::faults::rolling_upgrade_))' \
        --run-ignored "$(unshare --net true 2>/dev/null && echo all || echo default)"
    @unshare --net true 2>/dev/null || echo "SKIPPED: tests of network partitions and of DNS on port 53: they need root"

# Run the test command of the README: all other Rust tests, the module API tests, and the examples in the API documentation
[group('verify')]
rust:
    tests/run
