#!/usr/bin/env bash
# Measures an exact bucket, an ordinary bucket and etcd by turns, with the load of bench-peers.md.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"

usage() {
    cat <<USAGE
Usage: benches/bench-exact.sh

Runs three nodes of Starling and three of etcd on this machine, and prints a table of their speed. Takes
two to three minutes. The store that is not measured is idle.

Environment: ETCD (the program etcd; on Debian it is in the package etcd-server), BENCH_SECONDS (6) for each
figure, CLUSTER_BASE_PORT (7570; etcd takes ports up to 46 above it), CLUSTER_BINARY (a build with the
profile "dist").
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

# Not the system's folder for temporary files, which may be memory: fsync must cost.
mkdir -p "$ROOT/.starling"
PEERS="$(mktemp -d "$ROOT/.starling/bench-XXXXXX")"
BASE="${CLUSTER_BASE_PORT:-7570}"
export PEERS CLUSTER_DIR="$PEERS/cluster" CLUSTER_BASE_PORT="$BASE"
STORES=(exact ordinary etcd)
etcd_pids=()

finish() {
    "$ROOT/scripts/cluster.sh" down >/dev/null || true
    ((${#etcd_pids[@]} == 0)) || kill -KILL "${etcd_pids[@]}" || true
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
        etcd_pids+=($!)
        disown
    done
    for i in 1 2 3; do
        fetch --retry 20 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$((BASE + 40 + i))/health" &>/dev/null ||
            die "etcd does not start: $(tail -n 3 "$PEERS/etcd-$i.log")"
    done
}

# load STORE MIX CONNECTIONS SECONDS: prints the report of wrk. Each thread talks to one node.
load() {
    local store=starling ports="$BASE $((BASE + 10)) $((BASE + 20))" threads=$(($3 < 16 ? 1 : 16))
    [[ "$1" != etcd ]] || store=etcd ports="$((BASE + 41)) $((BASE + 42)) $((BASE + 43))"
    [[ "$2" != load ]] || threads=1
    STORE="$store" BUCKET="$1" PORTS="$ports" MIX="$2" wrk "-t$threads" "-c$3" "-d$4s" --timeout 10s --latency \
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

head -c 65535 /dev/urandom >"$PEERS/pool"
"$ROOT/scripts/cluster.sh" up 3 >/dev/null
"$CLUSTER_BINARY" bucket set exact --exact true --node "http://127.0.0.1:$BASE" >/dev/null
start_etcd
for store in "${STORES[@]}"; do load "$store" load 64 300 >/dev/null; done

say "$("$CLUSTER_BINARY" --version), $("$ETCD" --version | sed -n 1p), $(nproc) processors"
say "Requests per second, with the 99th percentile of the latency:"
printf '\n| | connections | exact bucket | ordinary bucket | etcd |\n|---|---|---|---|---|\n'
for mix in put get; do
    [[ "$mix" == put ]] && label=" writes" || label=" reads"
    for connections in 1 16 64; do
        printf '|%s | %s |' "$label" "$connections"
        for store in "${STORES[@]}"; do
            printf ' %s |' "$(load "$store" "$mix" "$connections" "${BENCH_SECONDS:-6}" | figure)"
        done
        printf '\n'
        label=""
    done
done
