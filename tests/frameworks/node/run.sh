#!/usr/bin/env bash
# Installs the packed TypeScript client into a new project, and tests its stores with Express, Fastify and Keyv.
# Needs three running nodes of scripts/cluster.sh, which it kills and restarts.
set -euo pipefail
: "${CLUSTER_BINARY:?}" "${CLUSTER_DIR:?}" "${CLUSTER_BASE_PORT:?}" "${TEST_NODES:?}"

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
REPOSITORY="$(realpath "$here/../../..")"
CLUSTER_BINARY="$(realpath "$CLUSTER_BINARY")"
CLUSTER_DIR="$(realpath "$CLUSTER_DIR")"
project="$(mktemp -d)"
# One more node requires tokens. Its ports lie between those of the first two nodes.
secure_port=$((CLUSTER_BASE_PORT + 6))
export REPOSITORY NODES="$TEST_NODES" SECURE_NODE="https://127.0.0.1:$secure_port"

secure_cluster() {
    CLUSTER_DIR="$project/secure" CLUSTER_BASE_PORT="$secure_port" "$REPOSITORY/scripts/cluster.sh" "$@" >/dev/null
}
trap 'secure_cluster down; rm -rf "$project"' EXIT

cp -r "$here/." "$project"
cd "$project"
archive="$(npm pack --silent "$REPOSITORY/clients/typescript")"
# @keyv/test-suite depends on sqlite3, whose install script compiles for minutes.
npm install --ignore-scripts --prefer-offline --no-audit --no-fund --loglevel=error "starling@./$archive"

node_modules/typescript/bin/tsc --noEmit --strict --skipLibCheck --module nodenext types.ts
node_modules/.bin/vitest run --testTimeout=60000 --hookTimeout=60000 keyv-suite.spec.js
secure_cluster up 1 --secure
NODE_EXTRA_CA_CERTS=secure/certs/authority.pem \
    node --test --test-concurrency=1 --test-timeout=300000 --test-reporter=spec ./*.test.js
