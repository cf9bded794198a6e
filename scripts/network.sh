# shellcheck shell=bash
# The network faults of scripts/cluster.sh, which sources this file.
#
# A relay costs speed, so nodes run without one until the first fault. Then each node restarts at 127.0.0.2, and the relay
# takes its peer port at 127.0.0.1. The address that other nodes know stays the same.

relay() { PYTHONPATH="$ROOT/scripts" python3 -B -P -m chaos.relay "$DIR" "$@"; }

has_relay() { [[ -S "$DIR/relay" ]] && relay show >/dev/null 2>&1; }

# Prints the variables that put node I behind the relay, if one runs.
relay_variables() {
    has_relay || return 0
    relay listen "$1" "$(peer_port "$1")" || return 1
    disk_variables "$1"
    printf 'export STARLING_PEER=127.0.0.2:%s STARLING_ADVERTISE_PEER=127.0.0.1:%s\n' "$(peer_port "$1")" "$(peer_port "$1")"
}

ensure_relay() {
    local i behind="" is_running="" was_lost="" lacking=()
    [[ -S "$DIR/relay" ]] && behind="$(relay nodes 2>/dev/null)" && is_running=1
    for i in $(present); do
        if running_pid "$i" >/dev/null && [[ " $behind " != *" $i "* ]]; then lacking+=("$i"); fi
    done
    for i in "${lacking[@]}"; do
        [[ "$(process_state "$i")" != paused* ]] ||
            die "the first such fault restarts all nodes, and node-$i is paused; first run: $SELF resume $i"
    done
    if [[ -z "$is_running" ]]; then
        [[ ${#lacking[@]} -gt 0 ]] || die "no node is running; start them with: $SELF up"
        require_python
        [[ ! -S "$DIR/relay" ]] || was_lost=1
        find_binary
        build_disk_library
        relay start
    fi
    [[ ${#lacking[@]} -gt 0 ]] || return 0
    say "the nodes restart behind a relay, which stays until: $SELF down"
    find_binary
    for i in "${lacking[@]}"; do
        stop "$i"
        start "$i" "$(kept_variables "$i")"
        wait_ready "$i"
        [[ -n "$was_lost" ]] || wait_seen_up "$i"
    done
}

# Waits a few seconds for the running nodes to see node I up, so that the next restart or fault finds a whole cluster.
wait_seen_up() {
    local other end=$((SECONDS + 10))
    for other in $(present); do
        [[ "$other" != "$1" ]] || continue
        running_pid "$other" >/dev/null || continue
        until has_brought_all "$1" "$other" 2>/dev/null || ((SECONDS > end)); do sleep 0.1; done
    done
}

stop_relay() {
    ! has_relay || relay stop
    rm -f "$DIR/relay"
}

is_any_running() { [[ -n "$(for i in $(present); do running_pid "$i" || true; done)" ]]; }

# Prints the faults of the relay that are in effect, if there are any.
show_faults() {
    local faults
    [[ -S "$DIR/relay" ]] || return 0
    if ! faults="$(relay show 2>/dev/null)"; then
        ! is_any_running || say "the relay has ended, so the nodes can't reach each other; start it again with: $SELF heal"
    elif [[ -n "$faults" ]]; then
        say "faults are in effect; end them with: $SELF heal"
        say "$faults"
    fi
}

show_network() {
    ! has_relay || say "the nodes talk through a relay"
    show_faults
}

# cut_between GROUP...: cuts each node from all nodes of the other groups. A group is numbers with spaces between them.
cut_between() {
    local one other a b links=()
    for one in "$@"; do
        for other in "$@"; do
            [[ "$one" != "$other" ]] || continue
            for a in $one; do for b in $other; do links+=("$a:$b"); done; done
        done
    done
    ensure_relay
    relay cut "${links[@]}"
}

cmd_cut() {
    local argument nodes=() one_way=""
    for argument in "$@"; do
        if [[ "$argument" == --one-way ]]; then one_way=1; else nodes+=("$argument"); fi
    done
    [[ ${#nodes[@]} -eq 2 && "${nodes[0]}" != "${nodes[1]}" ]] || die "name two nodes: $SELF cut 1 2 [--one-way]"
    local a="${nodes[0]}" b="${nodes[1]}"
    check_node "$a"
    check_node "$b"
    if [[ -n "$one_way" ]]; then
        ensure_relay
        relay cut "$a:$b"
        say "node-$b receives nothing from node-$a; undo it with: $SELF heal"
    else
        cut_between "$a" "$b"
        say "node-$a and node-$b can't reach each other; undo it with: $SELF heal"
    fi
}

cmd_isolate() {
    local others
    others="$(present | { grep -vx "$1" || true; } | paste -sd ' ')"
    [[ -n "$others" ]] || die "node-$1 is the only node"
    cut_between "$1" "$others"
    say "node-$1 reaches no other node; undo it with: $SELF heal"
}

cmd_split() {
    local group i named=" "
    [[ $# -ge 2 ]] || die "name two groups of nodes or more: $SELF split 1,2 3,4,5"
    for group in "$@"; do
        [[ "$group" =~ ^[0-9]+(,[0-9]+)*$ ]] || die "'$group' is not a group of nodes; write it as 1,2"
        for i in ${group//,/ }; do
            check_node "$i"
            [[ "$named" != *" $i "* ]] || die "node-$i is named twice"
            named+="$i "
        done
    done
    cut_between "${@//,/ }"
    say "the network is split: $(printf '%s | ' "$@" | sed 's/ | $//'); undo it with: $SELF heal"
    for i in $(present); do
        [[ "$named" == *" $i "* ]] || say "node-$i is in no group, and keeps its links"
    done
}

cmd_heal() {
    check_cluster
    if has_relay; then
        relay heal
    elif [[ -S "$DIR/relay" ]] && is_any_running; then
        # The relay was killed, and has left the nodes without their peer ports.
        ensure_relay
    fi
    say "the network is whole, and no node is sick"
}
