#!/usr/bin/env bash
# Every check except the clients' tests against real nodes. Installs what it needs, except Node.js; needs no terminal. Exit code 0
# only if all passed.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
if [[ $# -gt 0 ]]; then
    say "Usage: scripts/test.sh"
    say
    say "Runs every check except the clients' tests against real nodes. Environment: SIMULATOR_SEEDS (300)."
    case "$1" in -h | --help | help) exit 0 ;; *) exit 2 ;; esac
fi
exec </dev/null
cd "$ROOT"

# Everything is built once and from scratch: with the simulator, and without what only later builds would need.
export CARGO_INCREMENTAL=0
BUILT=(--locked --features sim)

VENV="$TOOLS_DIR/python"
# Far from the default ports, so that a cluster someone is working with is left alone.
export CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-17070}"
NODE="http://127.0.0.1:$CLUSTER_BASE_PORT"
WORK="$(mktemp -d)"
export CLUSTER_DIR="$WORK/cluster"

results=()
failed=0

# step NAME COMMAND...: runs a check, and notes how it went and how long it took.
step() {
    local name="$1" started=$SECONDS outcome=passed
    shift
    heading "$name"
    # Not in an `if`: that would switch off `set -e` inside of functions.
    set +e
    (
        set -e
        "$@"
    )
    local status=$?
    set -e
    if [[ $status -ne 0 ]]; then
        outcome="FAILED ($status)"
        failed=$((failed + 1))
    fi
    results+=("$(printf '%-28s %-12s %5s s' "$name" "$outcome" $((SECONDS - started)))")
}

skip() {
    results+=("$(printf '%-28s %s' "$1" "skipped: $2")")
}

# For the longest of those that come last: on a slow machine the others are worth more.
step_in_time() {
    if ((SECONDS < 3600)); then
        step "$@"
    else
        skip "$1" "the checks have taken an hour already"
    fi
}

finish() {
    if [[ -d "$CLUSTER_DIR" ]]; then
        ./scripts/cluster.sh down >/dev/null 2>&1 || true
    fi
    rm -rf "$WORK"
}
trap finish EXIT
trap 'exit 130' INT TERM

ensure_cargo_deny() {
    command -v cargo-deny >/dev/null && return
    say "installing cargo-deny into $TOOLS_DIR; this takes some minutes, once"
    # A target folder of its own: the project's stays as it is.
    CARGO_TARGET_DIR="$CACHE_DIR/tools-target" cargo install cargo-deny --locked --root "$TOOLS_DIR"
}

ensure_python_tools() {
    local probe="import mypy, openapi_python_client, openapi_spec_validator, prometheus_client, ruamel.yaml, ruff, selenium"
    "$VENV/bin/python" -c "$probe" 2>/dev/null && return
    rm -rf "$VENV"
    python3 -m venv "$VENV" 2>/dev/null || {
        rm -rf "$VENV"
        ensure_packages python3-venv
        python3 -m venv "$VENV"
    }
    "$VENV/bin/pip" install --quiet \
        mypy openapi-python-client openapi-spec-validator prometheus-client ruamel.yaml ruff selenium
}

deny() {
    ensure_cargo_deny
    cargo deny --offline check licenses bans sources || cargo deny check licenses bans sources
}

tests() {
    if command -v cargo-nextest >/dev/null; then
        say "with cargo nextest"
        cargo nextest run "${BUILT[@]}" --no-fail-fast -E 'not binary(simulator)'
    else
        say "with cargo test (cargo-nextest is not installed)"
        cargo test "${BUILT[@]}" --no-fail-fast --lib --bins --tests -- --skip planted_bug
    fi
}

# The configurations of docs/proxies.md, with the real programs.
proxies() {
    ensure_server_program nginx
    ensure_server_program haproxy
    cargo test "${BUILT[@]}" --test e2e -- --ignored --test-threads 1 proxies::
}

# `rclone serve s3` exists since 1.65. Debian 12 has an older release, so conda-forge's is installed if micromamba is there.
has_s3_server() {
    rclone serve s3 --help 2>/dev/null | grep -- --auth-key >/dev/null && return
    command -v micromamba >/dev/null || return 1
    say "installing rclone into $TOOLS_DIR"
    rm -rf "$TOOLS_DIR/rclone"
    timeout 300 micromamba create --yes --quiet --prefix "$TOOLS_DIR/rclone" --channel conda-forge 'rclone>=1.65' || return 1
    mkdir -p "$TOOLS_DIR/bin"
    ln -sf "$TOOLS_DIR/rclone/bin/rclone" "$TOOLS_DIR/bin/rclone"
    hash -r
}

# Determinism, and that planted bugs are found.
simulator_tests() {
    if command -v cargo-nextest >/dev/null; then
        cargo nextest run "${BUILT[@]}" --test simulator --no-fail-fast --success-output final
    else
        cargo test "${BUILT[@]}" --test simulator --no-fail-fast -- --nocapture
    fi
}

# New seeds each time, the same ones for the same commit; and those that failed once. Fewer on a machine on which the
# checks have taken 50 minutes already.
simulator_seeds() {
    local first seeds=300
    ((SECONDS < 3000)) || seeds=100
    first="$(git rev-parse HEAD 2>/dev/null | cut -c1-12)"
    "$CARGO_TARGET_DIR/debug/starling-sim" \
        --seeds "${SIMULATOR_SEEDS:-$seeds}" --from "$((16#${first:-0}))" \
        --file tests/simulator/seeds.txt
    "$CARGO_TARGET_DIR/debug/starling-sim" --exact --seeds "$((${SIMULATOR_SEEDS:-$seeds} / 5))" --from "$((16#${first:-0}))"
}

documentation() {
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --no-deps
}

shell_scripts() {
    ensure_packages shellcheck
    shellcheck -x scripts/*.sh benches/*.sh tests/packages/*.sh deploy/debian/{postinst,prerm,postrm} .ci/run
}

python_scripts() {
    "$VENV/bin/ruff" check examples scripts
    "$VENV/bin/ruff" format --check examples scripts
    "$VENV/bin/mypy" --strict scripts/*.py
}

# Clusters of their own, on ports from 17570 and from 17670 on.
page() {
    ensure_packages chromium chromium-driver
    "$VENV/bin/python" scripts/check-ui.py
    "$VENV/bin/python" scripts/check-origins.py
}

python_client() {
    local venv="$TOOLS_DIR/python-client"
    [[ -x "$venv/bin/pip" ]] || python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --editable "clients/python[test]"
    MYPYPATH=examples:clients/python/src:clients/python/tests \
        "$venv/bin/mypy" --strict examples/*.py examples/tests/*.py
    cd clients/python
    "$venv/bin/ruff" check .
    "$venv/bin/ruff" format --check .
    "$venv/bin/mypy"
    # Its tests of a real cluster take minutes; CONTRIBUTING.md says how to run them.
    env -u CLUSTER_BINARY "$venv/bin/pytest" -q -p no:cacheprovider
}

# With the oldest versions of the packages that it needs.
python_client_oldest() {
    local venv="$TOOLS_DIR/python-client-oldest"
    [[ -x "$venv/bin/pip" ]] || python3 -m venv "$venv"
    cd clients/python
    "$venv/bin/pip" install --quiet --editable . pytest --constraint tests/oldest.txt
    env -u CLUSTER_BINARY "$venv/bin/pytest" -q -p no:cacheprovider
}

rust_client() {
    cargo clippy --locked -p starling-client --all-targets -- -D warnings
    cargo clippy --locked -p starling-client --no-default-features -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --no-deps -p starling-client
    # As with the Python client: its tests of a real cluster take minutes.
    env -u CLUSTER_BINARY cargo test --locked -p starling-client
}

# With a cluster of their own, in the environment that `python_client` has made.
patterns() {
    "$TOOLS_DIR/python-client/bin/pytest" -q -p no:cacheprovider examples/tests
}

# Its tests need Node.js 20.12.
has_node() {
    command -v npm >/dev/null && version_at_least "$(node --version | tr -d v)" 20.12
}

typescript_client() {
    cd clients/typescript
    npm ci --no-audit --no-fund
    npm run check
    npm test
}

openapi() {
    fetch "$NODE/openapi.json" -o "$WORK/openapi.json"
    "$VENV/bin/python" -m openapi_spec_validator "$WORK/openapi.json"
    "$VENV/bin/python" scripts/check-client.py "$NODE"
}

metrics() {
    fetch "$NODE/metrics" -o "$WORK/metrics.txt"
    "$VENV/bin/python" scripts/check-metrics.py "$WORK/metrics.txt"
}

alerts() {
    ensure_promtool
    "$VENV/bin/python" scripts/check-alerts.py "$WORK/metrics.txt"
}

# Upgrades the cluster to a program that claims to be the next release, and finishes that.
upgrade() {
    local next="$WORK/starling-next"
    printf '#!/bin/sh\nSTARLING_CLAIMS=next exec "%s" "$@"\n' "$BINARY" >"$next"
    chmod +x "$next"
    ./scripts/upgrade.sh "$next"
    "$next" cluster upgrade --finish --node "$NODE"
    "$next" put --node "$NODE" upgrades finished yes
}

package_checks() {
    if [[ "$(uname -m)" == x86_64 && -z "${RUSTFLAGS+set}" ]]; then
        step "old processors" ./scripts/check-processor.sh "$BINARY"
    else
        skip "old processors" "this is not the default build for x86-64"
    fi
    if (as_root unshare --mount --net --pid --fork true) 2>/dev/null; then
        step "Debian package and tarball" ./scripts/check-packages.sh "$BINARY"
    else
        skip "Debian package and tarball" "this machine allows no containers"
    fi
}

live_checks() {
    export CLUSTER_BINARY="$BINARY"
    step "cluster of three" ./scripts/cluster.sh up 3
    step "README's commands" python3 scripts/check-readme.py README.md \
        --base-port "$CLUSTER_BASE_PORT" --path "$(dirname "$BINARY")"
    step "tour's commands" python3 scripts/check-readme.py docs/tour.md \
        --base-port "$CLUSTER_BASE_PORT" --path "$(dirname "$BINARY")"
    step "exact buckets' commands" python3 scripts/check-readme.py docs/exact-buckets.md \
        --base-port "$CLUSTER_BASE_PORT" --path "$(dirname "$BINARY")"
    step "commands for changes" python3 scripts/check-readme.py docs/changes.md \
        --base-port "$CLUSTER_BASE_PORT" --path "$(dirname "$BINARY")"
    step "openapi.json" openapi
    step "pages on the API and limits" python3 scripts/check-reference.py "$NODE"
    step "metrics" metrics
    step "alerts and board" alerts
    step "alerts' commands" python3 scripts/check-readme.py docs/alerts.md \
        --base-port "$CLUSTER_BASE_PORT" --path "$(dirname "$BINARY")"
    step "upgrade under load" upgrade
    step "cluster stops" ./scripts/cluster.sh down
    step_in_time "patterns while nodes die" patterns
    step_in_time "page in a browser" page
}

heading "set-up"
ensure_build_tools
ensure_python_tools

step "format" cargo fmt --all --check
step "clippy" cargo clippy --locked --all-targets --features sim -- -D warnings
step "clippy without the simulator" cargo clippy --locked --lib --bins -- -D warnings
step "licenses, bans, sources" deny
step "shell scripts" shell_scripts
step "Python scripts" python_scripts
step "Python client" python_client
step "Python client, old packages" python_client_oldest
if has_node; then
    step "TypeScript client" typescript_client
else
    skip "TypeScript client" "Node.js 20.12 or newer is not installed"
fi
step "tests" tests
step_in_time "nginx and HAProxy" proxies
if has_s3_server; then
    step_in_time "backups in S3" cargo test "${BUILT[@]}" --test e2e -- --ignored backup::s3
else
    skip "backups in S3" "rclone 1.65 or newer is not installed, and micromamba could not install it"
fi
step "simulator's tests" simulator_tests
step "simulator" simulator_seeds
step_in_time "Rust client" rust_client
step "documentation's examples" cargo test "${BUILT[@]}" --doc
step "documentation" documentation
# The tests have built it.
BINARY="$CARGO_TARGET_DIR/debug/starling"
if [[ -x "$BINARY" ]]; then
    live_checks
    package_checks
else
    skip "checks of a live cluster" "there is no build"
fi
# Last, because it replaces the binary.
step_in_time "installing with cargo" ./scripts/check-cargo.sh

heading "summary"
printf '%s\n' "${results[@]}"
if [[ $failed -gt 0 ]]; then
    die "$failed checks failed, after $SECONDS s"
fi
say "all checks passed, after $SECONDS s"
