#!/usr/bin/env bash
# Plays faults on five nodes while `starling verify` judges them. The folder chaos/ has the program.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

require_python
export PYTHONPATH="$ROOT/scripts" PYTHONDONTWRITEBYTECODE=1

# Help and wrong arguments must not wait for a build.
checked="$(python3 -P -m chaos.arguments "$@")"
[[ -z "$checked" ]] || { say "$checked" && exit; }

BINARY="${CLUSTER_BINARY:-}"
[[ -n "$BINARY" ]] || { ensure_build_tools && build release; }
[[ -f "$BINARY" && -x "$BINARY" ]] || (die "$BINARY is not an executable; name another one in CLUSTER_BINARY") || exit 2
exec python3 -P -m chaos "$(realpath "$BINARY")" "$@"
