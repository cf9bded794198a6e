#!/usr/bin/env bash
# The load from which scripts/release.sh takes its profile. The compiler treats code that doesn't run here as cold, and
# may make it slower.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

if [[ $# -ne 1 || ! -x "$1" ]]; then
    say "Usage: scripts/training-load.sh BINARY" >&2
    say "Environment: LOAD_SECONDS (2) for each load, LOAD_KEYS (10000), CLUSTER_BASE_PORT (7570)." >&2
    exit 2
fi

CLUSTER_BINARY="$(realpath "$1")"
mkdir -p "$CACHE_DIR"
# The system's temporary folder may be in memory, where fsync is free.
WORK="$(mktemp -d "$CACHE_DIR/training.XXXXXX")"
export CLUSTER_BINARY CLUSTER_DIR="$WORK/cluster" CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-7570}"
export LOAD_SECONDS="${LOAD_SECONDS:-2}" LOAD_KEYS="${LOAD_KEYS:-10000}"
readonly INDEX_QUERIES=200

stop_cluster() {
    [[ -d "$CLUSTER_DIR" ]] || return 0
    "$ROOT/scripts/cluster.sh" down >/dev/null
    rm -rf "$CLUSTER_DIR"
}
trap 'stop_cluster; rm -rf "$WORK"' EXIT
# An interrupted `starling bench` exits successfully, so the script must exit itself.
trap 'exit 130' INT TERM

starling() {
    "$CLUSTER_BINARY" "$@" >"$WORK/log" 2>&1 || die "'starling $*' has failed: $(tail -n 3 "$WORK/log")"
}

# load BUCKET WORKLOAD ARGUMENT...
load() {
    say "$1: $2"
    starling bench --bucket "$1" --keys "$LOAD_KEYS" --warm-up 0 --duration "$LOAD_SECONDS" "${@:2}"
}

# train SCHEME CURL_ARGUMENT...: puts all kinds of load on the running cluster.
train() {
    local nodes=("$1://127.0.0.1:"{$CLUSTER_BASE_PORT,$((CLUSTER_BASE_PORT + 10)),$((CLUSTER_BASE_PORT + 20))}) bucket
    export STARLING_NODE="${nodes[0]},${nodes[1]},${nodes[2]}"
    starling bucket set exact --exact true
    starling bucket set documents --documents true
    starling index create indexed by-term /term

    for bucket in plain exact; do
        load "$bucket" mixed --connections 16
        load "$bucket" batch --connections 4
        load "$bucket" batch-read --connections 4 --no-load
    done
    load documents mixed --json-values --value-bytes 200
    load documents counter --first-key "$LOAD_KEYS"
    load indexed mixed --json-values --value-bytes 200
    say "indexed: queries"
    # curl sends one request for each number in the brackets.
    fetch "${@:2}" --fail-early "${nodes[0]}/v1/index/indexed/by-term?limit=[1-$INDEX_QUERIES]" >/dev/null
}

unset STARLING_NODE STARLING_TOKEN STARLING_TOKEN_FILE STARLING_CA
heading "the standard loads"
"$ROOT/scripts/load.sh" "$WORK/report"

# On two cores, a node has one request thread, and uses another scheduler than on most servers.
export TOKIO_WORKER_THREADS=4
heading "four request threads"
"$ROOT/scripts/cluster.sh" up 3 >/dev/null
train http
stop_cluster

heading "four request threads, with TLS and tokens"
"$ROOT/scripts/cluster.sh" up 3 --secure >/dev/null
export STARLING_CA="$CLUSTER_DIR/certs/authority.pem" STARLING_TOKEN_FILE="$CLUSTER_DIR/token"
say "Authorization: Bearer $(cat "$STARLING_TOKEN_FILE")" >"$WORK/header"
train https --cacert "$STARLING_CA" --header "@$WORK/header"
