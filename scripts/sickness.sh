# shellcheck shell=bash
# The commands of scripts/cluster.sh that make a node sick. The relay of network.sh plays them.

# The delay of a sync that hangs, as in chaos/sickness.py.
readonly FOR_EVER_MS=1000000000000

# Compiles the library that delays a node's disk. Other faults work without it.
build_disk_library() {
    PYTHONPATH="$ROOT/scripts" python3 -B -P -m chaos.disks "$DIR" "$BINARY"
}

# Prints the variables with which node I loads that library. LD_PRELOAD can't have a path with spaces.
disk_variables() {
    [[ -e "$DIR/disk.so" ]] || return 0
    printf 'export LD_PRELOAD=%q LD_LIBRARY_PATH=%q DISK_DELAYS=%q\n' "disk.so${LD_PRELOAD:+:$LD_PRELOAD}" \
        "$DIR${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}" "$(node_dir "$1")/delays"
}

# sickness KIND I: prints "AMOUNT FLAP_MS" if node I has this sickness.
sickness() { [[ -S "$DIR/relay" ]] && relay sickness "$@" 2>/dev/null; }

is_starved() { [[ -n "$(sickness starve "$1")" ]]; }

# Exits if node I would never become ready.
refuse_while_hanging() {
    [[ "$(sickness slow-sync "$1")" == "$FOR_EVER_MS 0" ]] || return 0
    die "node-$1 can't start while its fsyncs hang; first run: $SELF heal $1"
}

# cure [I]: ends the sicknesses of node I, or of all nodes.
cure() { ! has_relay || relay cure "$@"; }

cmd_heal_node() {
    check_node "$1"
    cure "$1"
    say "node-$1 is not sick"
    show_faults
}

# amount_of KIND I [TEXT]: prints the number in the last argument of a command.
amount_of() {
    local text="${3:-}"
    case "$1" in
        hang)
            takes 1 "${@:2}"
            say "$FOR_EVER_MS"
            ;;
        starve)
            [[ "$text" =~ ^(0|[1-9][0-9]?)%?$ ]] || die "name a share of the time, 0 to 99 per cent: $SELF starve $2 90"
            say "${text%\%}"
            ;;
        *)
            [[ "$text" =~ ^(0|[1-9][0-9]{0,4})(ms)?$ ]] || die "name a delay of 0 to 99999 milliseconds: $SELF $1 $2 200"
            say "${text%ms}"
            ;;
    esac
}

# cmd_sicken KIND I [AMOUNT] [--flap MS]
cmd_sicken() {
    local kind="$1" words=() flap_ms=0 node amount effect
    while shift && [[ $# -gt 0 ]]; do
        [[ "$1" != --flap=* ]] || set -- --flap "${1#*=}" "${@:2}"
        if [[ "$1" == --flap ]]; then
            [[ "${2:-}" =~ ^[1-9][0-9]{2,5}(ms)?$ ]] || die "--flap takes 100 to 999999 milliseconds, such as: --flap 2000"
            flap_ms="${2%ms}"
            shift
        elif [[ "$1" == --* ]]; then
            die "$kind has no option $1; see: $SELF help"
        else
            words+=("$1")
        fi
    done
    takes 2 "${words[@]}"
    node="${words[0]:-}"
    check_node "$node"
    amount="$(amount_of "$kind" "${words[@]}")"
    if [[ "$amount" == 0 ]]; then
        ! has_relay || relay sicken "$kind" "$node" 0 0 >/dev/null
        say "the fault $kind is off for node-$node"
        return
    elif [[ "$kind" == starve ]]; then
        running_pid "$node" >/dev/null || die "node-$node is not running"
        [[ "$(process_state "$node")" != paused* ]] || die "node-$node is paused; first run: $SELF resume $node"
    fi
    ensure_relay
    [[ "$kind" == slow || "$kind" == starve || -e "$DIR/disk.so" ]] ||
        die "a slow disk needs a C compiler, and a CLUSTER_DIR that may hold programs. With those, run '$SELF down' and '$SELF up' first"
    effect="$(relay sicken "${kind/hang/slow-sync}" "$node" "$amount" "$flap_ms")"
    say "$effect; undo it with: $SELF heal"
}
