#!/usr/bin/env bash
# Measures the table of docs/performance.md: a bare HTTP hop, an ordinary bucket, an exact bucket and etcd, by turns.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"

usage() {
    cat <<USAGE
Usage: benches/table.sh

Runs three nodes of Starling, three of etcd and an HTTP server that stores nothing on this machine, and prints
a table of their speed. Takes four minutes after the builds. The servers that are not measured are idle.

Environment: ETCD (the program etcd; on Debian it is in the package etcd-server), BENCH_SECONDS (6) for each
figure, CLUSTER_BASE_PORT (7570; etcd takes ports up to 46 above it), CLUSTER_BINARY (a build with the
profile "dist"), HOP_BINARY (the program of "cargo bench --bench http", which also sends the
requests to etcd).
USAGE
}

case "${1:-}" in
    "") ;;
    -h | --help | help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

ETCD="${ETCD:-etcd}"
command -v "$ETCD" >/dev/null || die "etcd is not installed: install the package etcd-server, or set ETCD"
ensure_packages wrk curl
if [[ -z "${CLUSTER_BINARY:-}" ]]; then
    ensure_build_tools
    build dist
    export CLUSTER_BINARY="$BINARY"
fi
if [[ -z "${HOP_BINARY:-}" ]]; then
    ensure_build_tools
    HOP_BINARY="$(cd "$ROOT" && cargo bench --locked --bench http --no-run --message-format=json-render-diagnostics |
        sed -n 's/.*"executable":"\([^"]*\/http-[^"]*\)".*/\1/p')"
fi

# The system's temporary folder may be in memory, where fsync is free.
mkdir -p "$ROOT/.starling"
PEERS="$(mktemp -d "$ROOT/.starling/bench-XXXXXX")"
BASE="${CLUSTER_BASE_PORT:-7570}"
export PEERS CLUSTER_DIR="$PEERS/cluster" CLUSTER_BASE_PORT="$BASE"
STORES=(hop ordinary exact etcd)
pids=()

finish() {
    "$ROOT/scripts/cluster.sh" down >/dev/null || true
    ((${#pids[@]} == 0)) || kill -KILL "${pids[@]}" || true
    wait 2>/dev/null
    rm -rf "$PEERS"
}
trap finish EXIT
trap 'exit 130' INT TERM

start_etcd() {
    local i client peer members=""
    for i in 1 2 3; do members+="${members:+,}e$i=http://127.0.0.1:$((BASE + 43 + i))"; done
    for i in 1 2 3; do
        client="http://127.0.0.1:$((BASE + 40 + i))" peer="http://127.0.0.1:$((BASE + 43 + i))"
        "$ETCD" --name "e$i" --data-dir "$PEERS/etcd-$i" --quota-backend-bytes 8589934592 \
            --listen-client-urls "$client" --advertise-client-urls "$client" \
            --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
            --initial-cluster "$members" --initial-cluster-state new >"$PEERS/etcd-$i.log" 2>&1 &
        pids+=($!)
        disown
    done
    for i in 1 2 3; do
        fetch --retry 20 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$((BASE + 40 + i))/health" &>/dev/null ||
            die "etcd does not start: $(tail -n 3 "$PEERS/etcd-$i.log")"
    done
}

# Sets HOP_PORT.
start_hop() {
    local line
    exec {hop}< <(exec "$HOP_BINARY" --scenario=http serve)
    pids+=($!)
    read -r line <&"$hop" || die "$HOP_BINARY does not serve"
    line="${line#http://127.0.0.1:}"
    HOP_PORT="${line%%/*}"
}

# load STORE MIX CONNECTIONS SECONDS: prints the report of wrk. Each thread talks to one node. Over gRPC, that many
# simultaneous requests share one connection to each node.
load() {
    if [[ "$1" == etcd ]]; then
        "$HOP_BINARY" --scenario=etcd "$2" "$3" "$4" $((BASE + 41)) $((BASE + 42)) $((BASE + 43)) || echo "Non-2xx"
        return
    fi
    local ports="$BASE $((BASE + 10)) $((BASE + 20))" threads=$(($3 < 16 ? 1 : 16))
    [[ "$1" != hop ]] || ports="$HOP_PORT"
    [[ "$2" != load ]] || threads=1
    STORE=starling BUCKET="$1" PORTS="$ports" MIX="$2" wrk "-t$threads" "-c$3" "-d$4s" --timeout 10s --latency \
        -s "$ROOT/benches/bench-peers.lua" "http://127.0.0.1:${ports%% *}"
}

# Reads a report of wrk, and prints the requests per second with the 99th percentile. Errors make a run void.
figure() {
    awk '$1 == "99%" { p99 = $2 * ($2 ~ /us$/ ? 0.001 : $2 ~ /ms$/ ? 1 : 1000) }
        $1 == "Requests/sec:" { rate = int($2 + 0.5) }
        /Non-2xx|Socket errors/ { errors = errors $0 }
        END {
            if (rate >= 1000) rate = sprintf("%d,%03d", rate / 1000, rate % 1000)
            if (errors) printf "void:%s", errors
            else printf (p99 < 10 ? "%s (%.2g ms)" : "%s (%.0f ms)"), rate, p99
        }'
}

head -c 16M /dev/urandom >"$PEERS/pool"
"$ROOT/scripts/cluster.sh" up 3 >/dev/null
"$CLUSTER_BINARY" bucket set exact --exact true --node "http://127.0.0.1:$BASE" >/dev/null
start_etcd
start_hop
for store in "${STORES[@]}"; do load "$store" load 64 300 >/dev/null; done

say "$("$CLUSTER_BINARY" --version), $("$ETCD" --version | sed -n 1p), $(nproc) processors"
say "Requests per second, with the 99th percentile of the latency:"
printf '\n| | connections | one bare HTTP hop | ordinary bucket | exact bucket | etcd |\n|---|---|---|---|---|---|\n'
for row in put:writes get:reads "half:half and half"; do
    mix="${row%%:*}" label=" ${row#*:}"
    for connections in 1 16 64; do
        printf '|%s | %s |' "$label" "$connections"
        for store in "${STORES[@]}"; do
            printf ' %s |' "$(load "$store" "$mix" "$connections" "${BENCH_SECONDS:-6}" | figure)"
        done
        printf '\n'
        label=""
    done
done
