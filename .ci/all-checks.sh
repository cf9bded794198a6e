#!/usr/bin/env bash
# Runs the README's command, and then the rest of `full`, for .ci/run.
# A build often uses only one core, and steps with clusters mostly wait. So some of them run at the same time.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
cd "$ROOT"

# Three lanes of slow steps run side by side. Only the first calls cargo, and only the last installs packages: cargo and apt
# hold locks. All other slow steps run before them.
readonly COMPILING=(simulator determinism shipped)
readonly FAULTS=(chaos limits)
readonly CLIENTS=(pages openapi monitoring typescript python-cluster typescript-cluster patterns go browser)
readonly REPEATED_LINES=60

LOGS="$(mktemp -d)"
trap 'rm -rf "$LOGS"' EXIT
declare -A running
failed=()

# run NAME COMMAND...: runs a command, and keeps a copy of its output.
run() {
    "${@:2}" 2>&1 | tee "$LOGS/$1" || failed+=("$1")
}

# start NAME COMMAND...: runs a command in the background.
start() {
    "${@:2}" >"$LOGS/$1" 2>&1 &
    running[$1]=$!
}

# finish NAME: waits for that command, and prints its output.
finish() {
    wait "${running[$1]}" || failed+=("$1")
    cat "$LOGS/$1"
}

# Repeats the last lines of each failed step, because a CI service may keep only the end of the output.
repeat_failures() {
    local part
    for part in "${failed[@]}"; do
        heading "failed in $part"
        grep --text --before-context "$REPEATED_LINES" 'error: the step .* has failed$' "$LOGS/$part" ||
            tail -n "$REPEATED_LINES" "$LOGS/$part"
    done
}

with_idle_cores() {
    renice -n 19 -p "$BASHPID" >/dev/null
    "$@"
}

ensure_build_tools
cargo fetch --locked --quiet

start release with_idle_cores build release
run default ./scripts/test.sh
in_lanes="${COMPILING[*]} ${FAULTS[*]} ${CLIENTS[*]}"
start seeds with_idle_cores ./scripts/test.sh seeds
run slow ./scripts/test.sh slow --without "seeds,instructions,${in_lanes// /,}"
finish release

# Unoptimised nodes would leave no processor time for the other lanes.
export TEST_BINARY="$CARGO_TARGET_DIR/release/starling"
start compiling with_idle_cores ./scripts/test.sh "${COMPILING[@]}"
start faults ./scripts/test.sh "${FAULTS[@]}"
run clients ./scripts/test.sh "${CLIENTS[@]}"
finish faults
finish compiling
finish seeds
# On a busy machine, requests take more instructions.
run instructions ./scripts/test.sh instructions

repeat_failures
[[ ${#failed[@]} -eq 0 ]] || die "after $SECONDS s, these parts have failed: ${failed[*]}"
say "all checks passed, after $SECONDS s"
