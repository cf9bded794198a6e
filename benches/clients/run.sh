#!/usr/bin/env bash
# Compares an application's processor time with Starling's adapters and with Redis's usual clients, by turns.
# Usage: benches/clients/run.sh BINARY. Needs Node.js and Python, and installs the frameworks into a temporary folder.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

[[ -x "${1:-}" ]] || die "name a starling binary: benches/clients/run.sh BINARY"
require_node
require_python
command -v redis-server >/dev/null || die "this benchmark needs redis-server on the PATH"

PROJECT="$(mktemp -d)"
CLUSTER_BINARY="$(realpath "$1")"
export CLUSTER_BINARY CLUSTER_DIR="$PROJECT/cluster" CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-18070}"
readonly REDIS_PORT=$((CLUSTER_BASE_PORT + 9))
export REDIS="redis://127.0.0.1:$REDIS_PORT"
export NODES="http://127.0.0.1:$CLUSTER_BASE_PORT,http://127.0.0.1:$((CLUSTER_BASE_PORT + 10)),http://127.0.0.1:$((CLUSTER_BASE_PORT + 20))"

cd "$PROJECT"
redis-server --bind 127.0.0.1 --port "$REDIS_PORT" --save '' >/dev/null &
redis=$!
trap 'kill "$redis"; "$ROOT/scripts/cluster.sh" down >/dev/null; rm -rf "$PROJECT"' EXIT

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check "$ROOT/clients/python" django redis
npm install --silent --no-audit --no-fund "starling@./$(npm pack --silent "$ROOT/clients/typescript")" \
    express express-session connect-redis redis keyv @keyv/redis
cp "$ROOT/benches/clients/stores.mjs" .
"$ROOT/scripts/cluster.sh" up 3 >/dev/null

venv/bin/python "$ROOT/benches/clients/django_cache.py"
node stores.mjs
