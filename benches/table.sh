#!/usr/bin/env bash
# Measures the tables of docs/performance.md: a bare HTTP hop, an ordinary bucket, an exact bucket and etcd, by turns.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"

usage() {
    cat <<USAGE
Usage: benches/table.sh [loopback | zones]

Runs three nodes of Starling, three of etcd and an HTTP server that stores nothing on this machine, and prints
a table of their speed. Takes six minutes after the builds. The servers that are not measured are idle.

  loopback   this machine as it is, with all data in memory. This is the default
  zones      a message between nodes takes 1 ms longer, an fsync 2 ms, and a read of Starling's disk 0.5 ms.
             Each bucket has ten times as much data as a node has cache. Needs Linux 5.5

Environment: ETCD (the program etcd; on Debian it is in the package etcd-server), BENCH_ROUNDS (3) and
BENCH_SECONDS (2) for each figure, CLUSTER_BASE_PORT (7570; the nodes take ports up to 46 above it), CLUSTER_BINARY
(a build with the profile "dist"), HOP_BINARY (the program of "cargo bench --bench http", which also sends the
requests).
USAGE
}

SETTING="${1:-loopback}"
case "$SETTING" in
    loopback) KEYS=10000 FIXED_RATE=2000 STORES=(hop ordinary exact etcd) NODE_HOST=127.0.0.1 ;;
    zones) KEYS=100000 FIXED_RATE=1000 STORES=(ordinary exact etcd) NODE_HOST=127.0.0.2 ;;
    -h | --help | help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

ETCD="${ETCD:-etcd}"
command -v "$ETCD" >/dev/null || die "etcd is not installed: install the package etcd-server, or set ETCD"
require_gcc
require_python
ensure_packages curl
if [[ -z "${CLUSTER_BINARY:-}" ]]; then
    ensure_build_tools
    build dist
    CLUSTER_BINARY="$BINARY"
fi
if [[ -z "${HOP_BINARY:-}" ]]; then
    ensure_build_tools
    HOP_BINARY="$(cd "$ROOT" && cargo bench --locked --bench http --no-run --message-format=json-render-diagnostics |
        sed -n 's/.*"executable":"\([^"]*\/http-[^"]*\)".*/\1/p')"
fi

# The system's temporary folder may be in memory, where fsync is free.
mkdir -p "$ROOT/.starling"
WORK="$(mktemp -d "$ROOT/.starling/bench-XXXXXX")"
BASE="${CLUSTER_BASE_PORT:-7570}"
NODE_PORTS=("$BASE" $((BASE + 10)) $((BASE + 20))) NODE_PEERS=($((BASE + 1)) $((BASE + 11)) $((BASE + 21)))
ETCD_PORTS=($((BASE + 41)) $((BASE + 42)) $((BASE + 43))) ETCD_PEERS=($((BASE + 44)) $((BASE + 45)) $((BASE + 46)))
# The commands through which the nodes start.
starling_launcher=(env) etcd_launcher=(env)
pids=()

finish() {
    ((${#pids[@]} == 0)) || kill -KILL "${pids[@]}" || true
    wait 2>/dev/null
    rm -rf "$WORK"
}
trap finish EXIT
trap 'exit 130' INT TERM

# spawn NAME COMMAND...
spawn() {
    "${@:2}" >"$WORK/$1.log" 2>&1 &
    pids+=($!)
    disown
}

# wait_for NAME URL
wait_for() {
    fetch --retry 30 --retry-delay 1 --retry-all-errors "$2" &>/dev/null || die "$1 does not start: $(tail -n 3 "$WORK/$1.log")"
}

# set_disk_delays FSYNC_US READ_US, in the format of scripts/chaos/delays.h. The running nodes have mapped the file.
set_disk_delays() {
    python3 -c 'import struct, sys; sys.stdout.buffer.write(struct.pack("qq", *map(int, sys.argv[1:])))' "$@" 1<>"$WORK/delays"
}

prepare_zones() {
    cc -O1 -shared -fPIC -o "$WORK/disk.so" "$ROOT/scripts/chaos/disk.c"
    cc -O1 -pthread -o "$WORK/slow_syncs" "$ROOT/benches/sick/slow_syncs.c"
    # LD_PRELOAD can't have a path with spaces.
    starling_launcher+=(DISK_DELAYS="$WORK/delays" LD_LIBRARY_PATH="$WORK" LD_PRELOAD=disk.so)
    starling_launcher+=(STARLING_STORAGE_BLOCK_CACHE_BYTES=10MiB STARLING_STORAGE_MEMTABLE_BYTES=16MiB)
    etcd_launcher+=(DISK_DELAYS="$WORK/delays" "$WORK/slow_syncs")
    spawn relay "$HOP_BINARY" --scenario=relay 1000 "${NODE_PEERS[@]}" "${ETCD_PEERS[@]}"
}

start_starling() {
    local i founders=""
    for i in 0 1 2; do founders+="${founders:+,}node-$i=127.0.0.1:${NODE_PEERS[i]}"; done
    for i in 0 1 2; do
        mkdir "$WORK/node-$i"
        spawn "node-$i" "${starling_launcher[@]}" STARLING_INITIAL_NODES="$founders" \
            STARLING_ADVERTISE_PEER="127.0.0.1:${NODE_PEERS[i]}" "$CLUSTER_BINARY" server --id "node-$i" \
            --data-dir "$WORK/node-$i" --http "127.0.0.1:${NODE_PORTS[i]}" --peer "$NODE_HOST:${NODE_PEERS[i]}"
    done
    for i in 0 1 2; do wait_for "node-$i" "http://127.0.0.1:${NODE_PORTS[i]}/readyz"; done
    "$CLUSTER_BINARY" bucket set exact --exact true --node "http://127.0.0.1:$BASE" >/dev/null
}

start_etcd() {
    local i client members=""
    for i in 0 1 2; do members+="${members:+,}etcd-$i=http://127.0.0.1:${ETCD_PEERS[i]}"; done
    for i in 0 1 2; do
        client="http://127.0.0.1:${ETCD_PORTS[i]}"
        spawn "etcd-$i" "${etcd_launcher[@]}" "$ETCD" --name "etcd-$i" --data-dir "$WORK/etcd-$i" \
            --quota-backend-bytes 8589934592 --listen-client-urls "$client" --advertise-client-urls "$client" \
            --listen-peer-urls "http://$NODE_HOST:${ETCD_PEERS[i]}" --initial-advertise-peer-urls "http://127.0.0.1:${ETCD_PEERS[i]}" \
            --initial-cluster "$members" --initial-cluster-state new
    done
    for i in 0 1 2; do wait_for "etcd-$i" "http://127.0.0.1:${ETCD_PORTS[i]}/health"; done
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

# load STORE MIX CONNECTIONS SECONDS RATE: prints the requests per second, and the p99 in ms. A failed request ends the script.
load() {
    local ports=("${NODE_PORTS[@]}")
    [[ "$1" != hop ]] || ports=("$HOP_PORT")
    [[ "$1" != etcd ]] || ports=("${ETCD_PORTS[@]}")
    "$HOP_BINARY" --scenario=table "$1" "$2" "$KEYS" "${@:3}" "${ports[@]}"
}

# median FILE COLUMN
median() {
    cut -d' ' -f"$2" "$1" | sort -g | awk '{ sorted[NR] = $1 } END { print sorted[int((NR + 1) / 2)] }'
}

# figure FILE: prints the medians of the lines of `load` in it.
figure() {
    awk -v rate="$(median "$1" 1)" -v p99="$(median "$1" 2)" 'BEGIN {
        if (rate >= 1000) rate = sprintf("%d,%03d", rate / 1000, rate % 1000)
        printf (p99 < 9.95 ? "%s (%.2g ms)" : "%s (%.0f ms)"), rate, p99
    }'
}

# rows LABEL MIX RATE CONNECTIONS...
rows() {
    local label=" $1" mix="$2" rate="$3" connections store round
    for connections in "${@:4}"; do
        rm -f "$WORK"/*.rounds
        for ((round = 0; round < ${BENCH_ROUNDS:-3}; round++)); do
            for store in "${STORES[@]}"; do
                load "$store" "$mix" "$connections" "${BENCH_SECONDS:-2}" "$rate" >>"$WORK/$store.rounds"
            done
        done
        printf '|%s | %s |' "$label" "$connections"
        for store in "${STORES[@]}"; do printf ' %s |' "$(figure "$WORK/$store.rounds")"; done
        printf '\n'
        label=""
    done
}

if [[ "$SETTING" == zones ]]; then prepare_zones; else start_hop; fi
start_starling
start_etcd
for store in "${STORES[@]}"; do load "$store" fill 64 300 0 >/dev/null; done
[[ "$SETTING" != zones ]] || set_disk_delays 2000 500

say "$("$CLUSTER_BINARY" --version), $("$ETCD" --version | sed -n 1p), $(nproc) processors, $SETTING"
say "Requests per second, with the 99th percentile of the latency:"
if [[ "$SETTING" == loopback ]]; then
    printf '\n| | connections | one bare HTTP hop | ordinary bucket | exact bucket | etcd |\n|---|---|---|---|---|---|\n'
else
    printf '\n| | connections | ordinary bucket | exact bucket | etcd |\n|---|---|---|---|---|\n'
fi
rows writes put 0 1 16 64
rows reads get 0 1 16 64
rows "half and half" half 0 1 16 64
# shellcheck disable=SC2016 # Markdown
rows 'writes with an `Idempotency-Key`' put-once 0 1 64
rows "writes at a fixed rate" put "$FIXED_RATE" 64
