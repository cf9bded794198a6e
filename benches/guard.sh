#!/usr/bin/env bash
# Builds the release binary, and checks whether requests take more instructions than recorded.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"

usage() {
    cat <<USAGE
Usage: benches/guard.sh [--short | --record]

Counts the instructions of requests, and fails if they exceed those in benches/instructions.json.

  --short   only counts, and does not judge
  --record  writes the counts to that file
USAGE
}

case "${1:-}" in
    "") options=(--check) ;;
    --short) options=() ;;
    --record) options=(--record) ;;
    -h | --help) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
esac

ensure_packages valgrind
ensure_build_tools
build release
"$ROOT/benches/instructions.py" "$BINARY" "${options[@]}"
