#!/usr/bin/env bash
# Sends the writes whose rules change at feature level 6 to an exact bucket whose members run different releases, and compares
# the members' copies. Then finishes the upgrade, and expects the new rules.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

if [[ $# -ne 2 || ! -x "$1" || ! -x "$2" ]]; then
    say "Usage: tests/checks/check-mixed-group.sh OLD_BINARY NEW_BINARY" >&2
    exit 2
fi
OLD="$(realpath "$1")" NEW="$(realpath "$2")" WORK="$(mktemp -d)"
export CLUSTER_DIR="$WORK/cluster" CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-17970}" CLUSTER_BINARY="$NEW"
readonly USERS=10000

cluster() { "$ROOT/scripts/cluster.sh" "$@"; }
trap 'cluster down >/dev/null; rm -rf "$WORK"' EXIT

address_of() { echo "http://127.0.0.1:$((CLUSTER_BASE_PORT + 10 * ($1 - 1)))"; }
starling() { "$NEW" "$@" --node "$(address_of 1)"; }

# send NODE METHOD PATH BODY: prints the status.
send() {
    curl -sS -o /dev/null -w '%{http_code}' -X "$2" "$(address_of "$1")/v1/$3" -H 'Content-Type: application/json' --data-binary "$4"
}

# expect STATUSES NODE METHOD PATH BODY
expect() {
    local status
    status="$(send "${@:2}")"
    [[ "$status" =~ ^($1)$ ]] || die "$3 $4 through node-$2 got $status, not $1"
    say "$3 $4: $status"
}

# send_writes ROUND STATUS_OF_A_TWIN STATUS_OF_A_MISTYPED_BOUND
send_writes() {
    local node index='{"indexes": {"by-mail": {"fields": ["/mail"], "unique": true, "prefix": "user/"}}}'
    for node in 1 2 3; do
        expect 204 "$node" PUT "kv/shop/stock-$1-$node?timeout=30s" '{"left": 0}'
        expect "$3" "$node" POST "kv/shop/stock-$1-$node" '{"increment": {"/left": -1}, "at_least": {"/lft": 0}}'
        expect 200 "$node" POST "kv/shop/stock-$1-$node" '{"at_most": {"/left": 0}}'
    done
    send 1 PATCH buckets/shop "$index" >/dev/null &
    until curl -sS "$(address_of 1)/v1/buckets/shop" | grep --quiet by-mail; do :; done
    # The build reaches the holders of these addresses last.
    for node in 1 2 3; do
        expect "$2" "$node" PUT "kv/shop/user/$1-twin-$node?timeout=60s" "{\"mail\": \"m$((USERS - node))\"}"
        expect 204 "$node" PUT "kv/shop/user/$1-new-$node?timeout=60s" "{\"mail\": \"new-$1-$node\"}"
    done
    wait
}

# A read at the level `one` shows the copy of the node that is asked, with the revision of each key.
compare_copies() {
    local node
    for _ in {1..30}; do
        for node in 1 2 3; do
            curl -sSf "$(address_of "$node")/v1/keys/shop?consistency=one&values=true" -H 'Accept: application/x-ndjson' >"$WORK/copy-$node"
        done
        if cmp --quiet "$WORK/copy-1" "$WORK/copy-2" && cmp --quiet "$WORK/copy-1" "$WORK/copy-3"; then
            (($(wc --lines <"$WORK/copy-1") > USERS)) || die "the copies lack keys"
            say "the three copies are equal"
            return
        fi
        sleep 1
    done
    die "the copies differ"
}

CLUSTER_BINARY="$OLD" cluster up 3
starling bucket create shop --exact true >/dev/null
{ echo id,mail && seq --equal-width 0 $((USERS - 1)) | sed 's|.*|user/z&,m&|'; } >"$WORK/users.csv"
starling import shop "$WORK/users.csv" --key id

for node in 1 2 3; do
    cluster restart "$node"
    starling cluster wait "node-$node"
    [[ $node -lt 3 ]] || break
    heading "$node of 3 members are upgraded"
    send_writes "$node" '204|409' 200
    compare_copies
    starling index drop shop by-mail --yes
    for twin in 1 2 3; do starling delete shop "user/$node-twin-$twin"; done
done

heading "feature level 6"
starling cluster upgrade --finish
send_writes 3 409 412
compare_copies
