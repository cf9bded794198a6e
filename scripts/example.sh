#!/usr/bin/env bash
# Runs a program of examples/ with the client library of this clone.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

VENV="$ROOT/.starling/python"

usage() {
    cat <<USAGE
Usage: scripts/example.sh NAME [NODE...]

Runs examples/NAME.py, one of: $(names)
NODE is the URL of a node; without any, the cluster that scripts/cluster.sh has started.
It needs Python $PYTHON_VERSION or newer. Installs clients/python into .starling/python in the clone, once.
USAGE
}

names() { (cd "$ROOT/examples" && printf '%s\n' *.py) | sed 's/\.py$//' | paste -sd ' '; }

# Creates the virtual environment, unless this clone already has one.
ensure_client() {
    "$VENV/bin/python" -c 'import starling' 2>/dev/null && return
    require_python
    say "installing clients/python into $VENV" >&2
    python3 -m venv --clear "$VENV"
    "$VENV/bin/pip" install --quiet --disable-pip-version-check --editable "$ROOT/clients/python"
}

case "${1:-}" in
    "") usage >&2 && exit 2 ;;
    -h | --help | help) usage && exit 0 ;;
esac
name="${1%.py}"
shift
[[ -f "$ROOT/examples/$name.py" ]] || die "there is no example '$name', only: $(names)"
if [[ $# -eq 0 ]]; then
    base="${CLUSTER_BASE_PORT:-7070}"
    set -- "http://127.0.0.1:$base" "http://127.0.0.1:$((base + 10))" "http://127.0.0.1:$((base + 20))"
fi
ensure_client
exec "$VENV/bin/python" "$ROOT/examples/$name.py" "$@"
