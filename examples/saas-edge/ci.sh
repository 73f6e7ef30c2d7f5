#!/usr/bin/env bash
# `./ci.sh test` needs no gateway and no secrets. `review` and `deploy` need DGATE_ADMIN_API and DGATE_ADMIN_KEY.
# Further arguments go to `dgate diff` or `dgate apply`.
set -euo pipefail
cd "$(dirname "$0")"

files=(-f gateway --overlay overlays/production.yaml --owner git)

case "${1:-}" in
test)
    dgate check gateway --overlay overlays/production.yaml
    dgate module test tests
    ;;
review)
    dgate diff "${files[@]}" --fail-on-open "${@:2}"
    ;;
deploy)
    dgate apply "${files[@]}" --rollout --watch --deadline 2h "${@:2}"
    ;;
*)
    echo "usage: $0 test|review|deploy" >&2
    exit 2
    ;;
esac
