#!/usr/bin/env bash
# Follows the changelog's steps from 0.6.0 to 0.7.0. Each cluster is upgraded, rolled back, upgraded again and finished, while
# clients write with contexts. No request may fail. The nodes listen on all addresses of a new network namespace.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"
# shellcheck source=tests/checks/steps.sh
source "$ROOT/tests/checks/steps.sh"

usage() {
    cat <<USAGE
Usage: tests/checks/check-upgrade-steps.sh COMMIT OLD_BINARY NEW_BINARY [CLUSTER...]

  kubernetes          deploy/kubernetes of COMMIT, without a Secret
  tokens              auth = "enforce", without a secret or TLS
  tls                 TLS and tokens, with two invited nodes
  kubernetes-enforce  like kubernetes, with STARLING_AUTH=enforce in its Secret
  kubernetes-secret   like kubernetes, with STARLING_CLUSTER_SECRET in its Secret

The first three are the default.
USAGE
}

# The functions below run in the folder of one cluster. `scheme` is http or https.

http_port() { printf '70%s0' $((6 + $1)); }
peer_port() { printf '70%s1' $((6 + $1)); }
url() { printf '%s://127.0.0.1:%s' "$scheme" "$(http_port "$1")"; }

# ask BINARY ARGUMENT...: runs a command at node-1.
ask() { "$@" --node "$(url 1)" --token-file node-1/admin-token "${trust[@]}"; }

# start I BINARY FLAG...
start() {
    "$2" server --config "node-$1.toml" --id "node-$1" --data-dir "node-$1" --auth enforce \
        --http "0.0.0.0:$(http_port "$1")" --advertise-http "127.0.0.1:$(http_port "$1")" \
        --peer "0.0.0.0:$(peer_port "$1")" --advertise-peer "127.0.0.1:$(peer_port "$1")" "${@:3}" <&0 >>"node-$1.log" 2>&1 &
    pids[$1]=$!
}

wait_ready() { fetch --retry 120 --retry-delay 1 --retry-all-errors --insecure -o /dev/null "$(url "$1")/readyz" 2>/dev/null; }

# restart_all BINARY: the steps of docs/upgrades.md.
restart_all() {
    local i
    say "restart with $("$1" --version)"
    for i in 1 2 3; do
        ask "$1" cluster wait "node-$i" >/dev/null
        kill -TERM "${pids[$i]}"
        wait "${pids[$i]}"
        start "$i" "$1"
        wait_ready "$i"
        ask "$1" cluster wait "node-$i" >/dev/null
        expect_tokens "$i"
    done
}

expect_tokens() {
    [[ "$(fetch --no-fail --insecure -o /dev/null -w '%{http_code}' "$(url "$1")/v1/buckets")" == 401 ]] ||
        die "node-$1 serves a request without a token"
}

feature_level() { ask "$NEW" cluster status --json | python3 -c 'import json, sys; print(json.load(sys.stdin)["feature_level"])'; }

form_with_tokens() {
    local i founders=""
    for i in 1 2 3; do founders+="{ id = \"node-$i\", peer = \"127.0.0.1:$(peer_port "$i")\" }, "; done
    for i in 1 2 3; do
        say "initial_nodes = [$founders]" >"node-$i.toml"
        start "$i" "$OLD"
    done
    for i in 1 2 3; do wait_ready "$i"; done
}

# The steps of docs/security.md.
form_with_tls() {
    local i
    "$OLD" cert init 2>/dev/null
    "$OLD" cert node node-1 --address 127.0.0.1 >node-1.toml 2>/dev/null
    say 'authority_key = "starling-certs/authority-key.pem"' >>node-1.toml
    start 1 "$OLD"
    wait_ready 1
    for i in 2 3; do
        ask "$OLD" cluster wait >/dev/null
        ask "$OLD" cluster invite "node-$i" >invitation 2>/dev/null
        say "join = [\"127.0.0.1:$(peer_port 1)\"]" >"node-$i.toml"
        start "$i" "$OLD" --invitation - <invitation
        wait_ready "$i"
    done
}

add_first_secret() {
    local i secret
    ! ask "$NEW" cluster upgrade --finish || die "the upgrade finishes without a secret"
    [[ "$(feature_level)" == 5 ]] || die "the feature level has risen without a secret"
    secret="$(head -c 32 /dev/urandom | base64)"
    for i in 1 2 3; do say "cluster.secret = [\"\", \"$secret\"]" >>"node-$i.toml"; done
    say "the nodes get their first secret"
    restart_all "$NEW"
}

# check_nodes tokens|tls
check_nodes() {
    local clients status=0 scheme=http trust=() pids=()
    [[ "$1" == tokens ]] || scheme=https trust=(--ca starling-certs/authority.pem)
    # The namespace ends all processes with this script.
    trap '[[ $? -eq 0 ]] || tail -n 5 node-?.log clients.log' EXIT
    ip link set lo up
    # Clients need this time to see that a node is about to stop.
    export STARLING_SHUTDOWN_DELAY=3s
    "form_with_$1"
    ask "$OLD" cluster wait >/dev/null
    ask "$OLD" token create app --rights read,write --buckets steady >app.token 2>/dev/null
    python3 "$ROOT/scripts/steady-clients.py" --clients 2 --no-cuts --token-file app.token "${trust[@]}" \
        "$(url 1)" "$(url 2)" "$(url 3)" >clients.log &
    clients=$!
    until [[ -s clients.log ]]; do
        kill -0 "$clients" || die "the clients did not start"
        sleep 0.1
    done

    restart_all "$NEW"
    restart_all "$OLD"
    restart_all "$NEW"
    [[ "$1" == tls ]] || add_first_secret
    ask "$NEW" cluster upgrade --finish
    [[ "$(feature_level)" == 6 ]] || die "the upgrade does not finish"
    # From now on, every connection between nodes needs credentials.
    restart_all "$NEW"
    ask "$NEW" cluster status --check

    kill -TERM "$clients"
    wait "$clients" || status=$?
    cat clients.log
    return "$status"
}

if [[ "${1:-}" == --inside ]]; then
    cd "$3"
    check_nodes "$2"
    exit
fi
if [[ $# -lt 3 || ! -x "$2" || ! -x "$3" ]]; then
    usage >&2
    exit 2
fi
OLD="$(realpath "$2")" NEW="$(realpath "$3")" WORK="$(mktemp -d)"
export OLD NEW
trap 'rm -rf "$WORK"' EXIT
git -C "$ROOT" archive "$1" deploy/kubernetes | tar --extract --directory "$WORK"
shift 3
[[ $# -gt 0 ]] || set -- kubernetes tokens tls

for cluster in "$@"; do
    heading "$cluster"
    case "$cluster" in
        kubernetes) check_kubernetes "$NEW" --old-files "$WORK/deploy/kubernetes" --old-binary "$OLD" ;;
        kubernetes-enforce | kubernetes-secret)
            check_kubernetes "$NEW" --old-files "$WORK/deploy/kubernetes" --old-binary "$OLD" --had "${cluster#*-}"
            ;;
        tokens | tls)
            ensure_namespaces
            ensure_packages iproute2
            unshare --map-root-user --net --pid --fork --kill-child --mount-proc \
                "$CHECKS/check-upgrade-steps.sh" --inside "$cluster" "$(mktemp -d -p "$WORK")" </dev/null
            ;;
        *) usage >&2 && exit 2 ;;
    esac
done
say "all clusters passed"
