#!/usr/bin/env bash
# Replaces the nodes of a local cluster one after the other by another binary, under load.
set -euo pipefail
# shellcheck source=scripts/cluster.sh
source "$(dirname "${BASH_SOURCE[0]}")/cluster.sh"

usage() {
    cat <<USAGE
Usage: scripts/upgrade.sh BINARY

Restarts the nodes of the cluster that scripts/cluster.sh has started with another binary of starling, one
after the other. Goes on to the next once all others see the node up and keep nothing for it any more.
Clients read and write all the time; at the end it says whether a request failed or a write was lost. To go
back, run it with the old binary.

Environment: CLUSTER_BASE_PORT and CLUSTER_DIR, as for scripts/cluster.sh.
USAGE
}

binary_of() { readlink "/proc/$(running_pid "$1")/exe" | sed 's/ (deleted)$//'; }

upgrade() {
    local i before urls=() status=0
    case "${1:-}" in
        -h | --help | help) usage && return ;;
        "") usage >&2 && exit 2 ;;
    esac
    [[ $# -eq 1 ]] || die "it takes one binary"
    [[ -x "$1" && ! -d "$1" ]] || die "$1 is not an executable"
    require_python
    check_place
    ! has_sites || die "$DIR holds several sites; upgrade each one, with its folder in CLUSTER_DIR"
    check_cluster
    [[ -z "$(show_faults)" ]] || die "an upgrade needs a healthy cluster, but $(show_faults)"
    ! is_secure || die "a cluster that was made with --secure has no plain port for the clients of this script; docs/upgrades.md says how to upgrade without it"
    BINARY="$(realpath "$1")"
    [[ "$("$BINARY" --version </dev/null 2>/dev/null)" == "starling "* ]] || die "$1 is not a binary of starling"
    say "to $("$BINARY" --version)"
    for i in $(present); do
        fetch -o /dev/null "$(url "$i")/readyz" 2>/dev/null ||
            die "node-$i is not ready; start all nodes first: scripts/cluster.sh up"
        urls+=("$(url "$i")")
    done
    said="$(mktemp)"
    python3 "$ROOT/scripts/steady-clients.py" "${urls[@]}" >"$said" &
    clients=$!
    trap 'kill "$clients" 2>/dev/null || true; rm -f "$said"' EXIT
    until [[ -s "$said" ]]; do
        kill -0 "$clients" 2>/dev/null || die "the clients did not start"
        sleep 0.1
    done
    for i in $(present); do
        before="$(binary_of "$i")"
        stop "$i"
        start "$i"
        (wait_ready "$i") ||
            die "node-$i does not run with it, and the others run as they did. Start it as it was: CLUSTER_BINARY=$before $SELF restart $i"
        wait_caught_up "$i"
        say "node-$i runs it, and has all that it missed"
    done
    printf '%s\n' "$BINARY" >"$DIR/binary"
    kill -TERM "$clients"
    wait "$clients" || status=$?
    cat "$said"
    return "$status"
}

upgrade "$@"
