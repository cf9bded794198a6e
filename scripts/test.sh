#!/usr/bin/env bash
# Runs the checks, by size or step by step. Installs what a step needs, and needs no terminal.
# tests/checks/steps.sh has the steps.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=tests/checks/steps.sh
source "$ROOT/tests/checks/steps.sh"

readonly SLOWEST_TESTS=20

usage() {
    cat <<USAGE
Usage: scripts/test.sh [SIZE | STEP]... [--without STEP,...]

Sizes:
  quick     the crates that need no RocksDB: for use after each edit
  default   the size without arguments: the Rust tests, and a few seeds of the simulator
  slow      linters, and the steps that take long, or need a browser, Node.js or servers
  full      default and slow
  release   the steps that only packaging can break: other platforms and processors, packages, containers and Kubernetes
  online    the steps that need the internet

A step that can't run fails. Leave it out with --without. The exit code is 0 only if all steps that ran have passed.

Steps:
USAGE
    local name sizes text
    while read -r name sizes text; do
        printf '  %-20s %-14s %s\n' "$name" "$sizes" "$text"
    done <<<"$STEPS"
    say
    say "Environment: SIMULATOR_SEEDS (300), CLUSTER_BASE_PORT (17070), and TEST_BINARY: the absolute path of a binary for the"
    say "steps that start nodes, except the Rust tests and upgrade."
}

wrong_usage() {
    printf 'error: %s. See: scripts/test.sh --help\n' "$*" >&2
    exit 2
}

# Prints the steps that a size or the name of a step stands for.
steps_of() {
    local name sizes
    [[ "$1" =~ ^[a-z0-9-]+$ ]] || return 0
    while read -r name sizes _; do
        if [[ "$1" == "$name" || ",$sizes," == *",$1,"* || ("$1" == full && "$sizes" =~ default|slow) ]]; then
            say "$name"
        fi
    done <<<"$STEPS"
}

is_among() {
    [[ " ${*:2} " == *" $1 "* ]]
}

# Sets `chosen` and `left_out`.
parse_arguments() {
    local asked=() name names
    while [[ $# -gt 0 ]]; do
        case "$1" in
            -h | --help | help) usage && exit 0 ;;
            --without=*) set -- "$1" --without "${1#*=}" "${@:2}" ;;
            --without)
                [[ -n "${2:-}" ]] || wrong_usage "--without needs the name of a step"
                IFS=, read -r -a names <<<"$2"
                for name in "${names[@]}"; do
                    [[ -n "$name" && "$(steps_of "$name")" == "$name" ]] || wrong_usage "there is no step '$name'"
                    left_out+=("$name")
                done
                shift
                ;;
            *)
                [[ -n "$(steps_of "$1")" ]] || wrong_usage "there is no size or step '$1'"
                asked+=("$1")
                ;;
        esac
        shift
    done
    for name in $(for size in "${asked[@]:-default}"; do steps_of "$size"; done); do
        is_among "$name" "${chosen[@]}" || chosen+=("$name")
    done
    for name in "${chosen[@]}"; do
        is_among "$name" "${left_out[@]}" || return 0
    done
    wrong_usage "--without leaves no step to run"
}

stop_cluster() {
    [[ -d "$CLUSTER_DIR" ]] || return 0
    ./scripts/cluster.sh down >/dev/null 2>&1 || true
    rm -rf "$CLUSTER_DIR"
}

# Runs a step, and notes how it went and how long it took.
run_step() {
    local name="$1" started=$SECONDS outcome=passed status
    heading "$name"
    # Not in an `if`: that would switch off `set -e` inside of functions.
    set +e
    (
        set -e
        "step_${name//-/_}"
    )
    status=$?
    set -e
    stop_cluster
    if [[ $status -ne 0 ]]; then
        outcome="FAILED ($status)"
        failed+=("$name")
        # .ci/all-checks.sh searches for this line.
        say "error: the step $name has failed" >&2
    fi
    results+=("$(printf '%-20s %-12s %5s s' "$name" "$outcome" $((SECONDS - started)))")
}

# Prints the slowest tests, from the lines of nextest, cargo test and pytest.
slowest_tests() {
    sed -n -E \
        -e 's/^ *(PASS|FAIL|TIMEOUT|LEAK) \[ *([0-9.]+)s\] (\([^)]*\) )?(.*)/\2 \4/p' \
        -e 's/^test (.*) \.\.\. .* <([0-9.]+)s>$/\2 \1/p' \
        -e 's/^([0-9.]+)s call +(.*)/\1 \2/p' "$TEST_LOG" |
        sort -r -n | awk -v most="$SLOWEST_TESTS" '{ seconds = $1; $1 = "" } !seen[$0]++ && ++shown <= most { printf "%7.1f s %s\n", seconds, $0 }'
}

summarise() {
    if [[ -s "$TEST_LOG" ]]; then
        heading "slowest tests"
        slowest_tests
    fi
    heading "summary"
    printf '%s\n' "${results[@]}"
    [[ ${#failed[@]} -eq 0 ]] || die "after $SECONDS s, these steps have failed: ${failed[*]}"
    if [[ ${#skipped[@]} -eq 0 ]]; then
        say "all steps passed, after $SECONDS s"
    else
        say "the steps that ran have passed, after $SECONDS s. Left out: ${skipped[*]}"
    fi
}

chosen=() left_out=() skipped=() failed=() results=()
parse_arguments "$@"
exec </dev/null
cd "$ROOT"

WORK="$(mktemp -d)"
TEST_LOG="$WORK/tests.log"
# Far from the default ports, so that a cluster someone is working with is left alone.
export CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-17070}" CLUSTER_DIR="$WORK/cluster"
# Tests of the clients use real nodes only in the steps that set this again.
unset CLUSTER_BINARY
trap 'stop_cluster; rm -rf "$WORK"' EXIT
trap 'exit 130' INT TERM

for step in "${chosen[@]}"; do
    if is_among "$step" "${left_out[@]}"; then
        skipped+=("$step")
        results+=("$(printf '%-20s %s' "$step" "left out")")
    else
        run_step "$step"
    fi
done
summarise
