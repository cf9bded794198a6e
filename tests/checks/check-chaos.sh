#!/usr/bin/env bash
# Plays the scenarios of scripts/chaos.sh and random faults, also with large values. Also checks that the script and `starling verify` find
# what they should, and that the script cleans up.
# CLUSTER_BINARY names the binary.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT
mkdir "$WORK/tmp"
export TMPDIR="$WORK/tmp"
# An unoptimised binary can't take the usual rate.
CHAOS=("$ROOT/scripts/chaos.sh" --keep "$WORK/kept")
GENTLE=(-- --rate 80)
readonly NOT_PROVED=4

# ends_with CODE TEXT ARGUMENT...: whether a run has this exit code, and prints this text.
ends_with() {
    local status
    # A scenario races with the nodes, and may lose on a busy machine. A run that has found an anomaly is never repeated.
    for _ in {1..4}; do
        status=0
        "${CHAOS[@]}" "${@:3}" >"$WORK/output" 2>&1 || status=$?
        [[ $status -eq $NOT_PROVED ]] || break
        grep '^Not proved: the scenario missed its moment' "$WORK/output" || break
    done
    [[ $status -eq $1 ]] && grep -qF -- "$2" "$WORK/output"
}

expect() {
    ends_with "$@" || die "'chaos.sh ${*:3}' did not end with $1 and '$2': $(cat "$WORK/output")"
    grep '^Anomaly\|^Sound' "$WORK/output"
}

# A fault does harm only if it coincides with a write, so a single run may find nothing.
expect_within_three_runs() {
    ends_with "$@" || ends_with "$@" || { expect "$@" && return; }
    grep '^Anomaly' "$WORK/output"
}

is_clean() {
    [[ -z "$(ls -A "$TMPDIR")" ]] && ! grep -qsaF "$TMPDIR/starling-chaos-" /proc/[0-9]*/cmdline
}

expect 0 'the operator runs: starling cluster apply --replace node-1=node-1' --scenario two-disks "${GENTLE[@]}"
for scenario in repeated-write becoming-exact dead-link leavers-die split-in-{prepare,switch,finish} history; do
    expect 0 Sound --scenario "$scenario" "${GENTLE[@]}"
done
expect 0 Sound --duration 2m "${GENTLE[@]}"
expect 0 Sound --duration 40s --faults power-cut,power-cut-all,disk-full,flip "${GENTLE[@]}" --value-bytes 100000
expect_within_three_runs 1 'a read misses a write that was acknowledged' \
    --seed 8 --duration 10s --faults split "${GENTLE[@]}" --consistency one --expect-fresh
STARLING_DURABILITY=os expect_within_three_runs 1 'an acknowledged write is lost' \
    --seed 8 --duration 10s --faults power-cut-all "${GENTLE[@]}"
is_clean || die "the runs have left processes or files"

for signal in TERM KILL; do
    : >"$WORK/output"
    "${CHAOS[@]}" --faults pause "${GENTLE[@]}" >"$WORK/output" 2>&1 &
    until grep -q 'pause: ' "$WORK/output"; do
        kill -0 $! || die "the run ended before its first fault: $(cat "$WORK/output")"
        sleep 0.2
    done
    kill "-$signal" $!
    wait $! 2>/dev/null || true
    for _ in {1..100}; do is_clean || sleep 0.2; done
    is_clean || die "SIG$signal has left processes or files"
    [[ $signal == KILL ]] || grep -q '^The logs are in ' "$WORK/output" || die "SIG$signal has discarded the logs"
done
