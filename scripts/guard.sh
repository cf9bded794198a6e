#!/usr/bin/env bash
# Checks whether requests have become more expensive than recorded: their instructions, and their rates in proportion to
# the machine's limit in the same run.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"

RECORDED="$ROOT/benches/recorded.tsv"
# By how much a rate may be worse than the recorded one, in per cent. It depends on what else the machine does.
RATIO_SLACK=20

usage() {
    cat <<USAGE
Usage: benches/guard.sh [--short | --record]

Measures what requests cost, prints it beside the recorded figures, and fails if something has become
worse. Run it before a release, on a machine with nothing else to do. It takes five minutes after the builds.

  --short   only counts instructions, and does not judge
  --record  writes the figures to benches/instructions.json and benches/recorded.tsv
USAGE
}

MODE=judge
case "${1:-}" in
    "") ;;
    --short) MODE=short ;;
    --record) MODE=record ;;
    -h | --help) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
esac

WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT
measured="$WORK/measured.tsv"

# The lines of the benchmark's table that have a ratio to the limit: a name of several words, the
# number of connections, then figures, of which the fourth is the ratio of the rates.
ratios() {
    (cd "$ROOT" && cargo bench --locked --bench cluster) | tee "$WORK/table" >&2
    awk 'match($0, /^[A-Za-z, ]+ +[0-9]+ /) && !/^limit/ && NF > 8 {
        for (i = 1; i <= NF && $i !~ /^[0-9]+$/; i++) name = i == 1 ? $i : name " " $i
        printf "ratio\t%s, %s connections\t%s\n", name, $i, $(i + 4)
    }' "$WORK/table" >>"$measured"
}

# Prints each figure beside the recorded one; exits with 1 if one is worse by more than its slack.
compare() {
    awk -F '\t' -v slack="$RATIO_SLACK" '
        NR == FNR { recorded[$1 "\t" $2] = $3; next }
        FNR == 1 { printf "%-13s %-38s %12s %12s %9s\n", "", "", "recorded", "now", "worse by" }
        {
            was = recorded[$1 "\t" $2]
            if (was == "") { printf "%-13s %-38s %12s %12s\n", $1, $2, "-", $3; next }
            by = (was / $3 - 1) * 100
            verdict = by > slack ? "  too much" : ""
            printf "%-13s %-38s %12s %12s %7.1f %%%s\n", $1, $2, was, $3, by, verdict
            failed = failed || by > slack
        }
        END { exit failed }' "$RECORDED" "$measured"
}

ensure_packages valgrind
ensure_build_tools
build release
case "$MODE" in
    short) "$ROOT/benches/instructions.py" "$BINARY"; exit ;;
    record) "$ROOT/benches/instructions.py" "$BINARY" --record ;;
    judge) "$ROOT/benches/instructions.py" "$BINARY" --check ;;
esac
ratios
if [[ $MODE == record ]]; then
    cp "$measured" "$RECORDED"
    cat "$RECORDED"
    exit 0
fi
compare || die "requests have become slower: see above. Look for the cause; if it is worth its price, record it with benches/guard.sh --record"
