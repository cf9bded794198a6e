#!/usr/bin/env bash
# Runs a local cluster in the background, for experiments and fault injection. Nodes are numbered from 1.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=scripts/network.sh
source "$ROOT/scripts/network.sh"
# shellcheck source=scripts/sickness.sh
source "$ROOT/scripts/sickness.sh"
# shellcheck source=scripts/sites.sh
source "$ROOT/scripts/sites.sh"

# This script's path, even if another script sources it.
SELF="${BASH_SOURCE[0]}"
DIR="${CLUSTER_DIR:-$ROOT/.starling/cluster}"
BASE_PORT="${CLUSTER_BASE_PORT:-7070}"
BINARY="${CLUSTER_BINARY:-}"
# CATCH_UP_SECONDS: how long the others may take to see a node up and send it what it has missed.
readonly READY_SECONDS=60 STOP_SECONDS=12 CATCH_UP_SECONDS=60
readonly MOST_AT_ONCE=100

usage() {
    cat <<USAGE
Usage: scripts/cluster.sh [--site NAME] COMMAND

  up [N]      start N nodes (3), or those of an earlier run that are not running; a new cluster gets
              certificates, and asks for tokens, with: up N --secure. Nodes that run with other settings
              are restarted, one after the other
  down        stop all nodes; their data stays in $DIR
  status      show the processes, and the cluster as one of them sees it
  kill I      end node I with SIGKILL, as a crash would
  pause I     stop node I with SIGSTOP: it is there, but says nothing
  resume I    let node I go on
  restart I   start node I again; stops it first if it runs
  wipe I      delete node I's data, as if its disk was lost; says how the node gets its place back
  add [N]     start N more nodes (1), and add them to the cluster in one transition
  remove I    remove node I: it hands over its data and stops
  replace I   give node I's place to a new node; if node I does not run, it is declared dead

The faults below add up until heal or down. Clients still reach all nodes. The first fault restarts the nodes behind a relay.

  cut A B     drop all traffic between nodes A and B; with --one-way, only that from A to B
  isolate I   cut node I from all other nodes
  split G...  cut groups of nodes from each other, such as: split 1,2 3,4,5
  heal        end these faults, and those of sick nodes

A sick node runs, but slowly. With --flap MS, it is sick and healthy by turns, for MS milliseconds each.

  slow I MS          delay the messages from and to node I by MS milliseconds
  slow-sync I MS     delay each fsync of node I
  hang I             let the fsyncs of node I wait for ever; replaces slow-sync
  slow-read I MS     delay each read of node I that misses its caches
  starve I PERCENT   stop the process of node I for this share of every 100 ms
  heal I             end these faults of node I; an amount of 0 ends only one

Several sites are clusters that share the bucket demo. up, down, status and heal work on all of them.

  up [N] --sites fra,nyc   start N nodes at each site; the ports count on
  cut fra nyc              drop all traffic between two sites; with --one-way, only nyc's pulls from fra
  slow fra nyc MS          give their link a round trip of MS milliseconds
  --site nyc COMMAND       run any command above at one site, such as: --site nyc kill 2

Environment: CLUSTER_BASE_PORT (7070; node I has HTTP port base+10*(I-1), peer port one more),
CLUSTER_DIR (.starling/cluster in the clone), CLUSTER_BINARY (what scripts/upgrade.sh has brought in
last, else the release build). Settings in STARLING_ variables (docs/settings.md) and OTEL_ variables go
to the nodes that a command starts. The nodes keep them for later starts; an empty variable removes one.
USAGE
}

node_dir() { printf '%s/node-%s' "$DIR" "$1"; }
# Sites take rows of ports in turn, so that an added node does not get a port of the next site.
http_port() {
    local row=1 site_count=1
    [[ ! -e "$DIR/ports" ]] || read -r row site_count <"$DIR/ports"
    local column=$((($1 - 1) % row))
    printf '%s' $((BASE_PORT + 10 * (($1 - 1 - column) * site_count + column)))
}
peer_port() { printf '%s' $(($(http_port "$1") + 1)); }
# Whether the nodes use TLS and require authentication.
is_secure() { [[ -e "$DIR/certs/authority.pem" ]]; }
url() {
    local scheme=http
    ! is_secure || scheme=https
    printf '%s://127.0.0.1:%s' "$scheme" "$(http_port "$1")"
}
# The highest number that was given to a node.
last() { cat "$DIR/nodes" 2>/dev/null || printf 0; }
# Whether node I was removed or replaced.
has_left() { [[ -e "$(node_dir "$1")/left" ]]; }
# The numbers of the nodes that have not left.
present() {
    local i
    for ((i = 1; i <= $(last); i++)); do has_left "$i" || printf '%s\n' "$i"; done
}
# Prints the path of this script's token file, or otherwise the token file of a remaining node.
token_file() {
    local i
    [[ ! -s "$DIR/token" ]] || { printf '%s/token' "$DIR" && return; }
    for i in $(present); do
        [[ ! -r "$(node_dir "$i")/data/admin-token" ]] || { printf '%s/data/admin-token' "$(node_dir "$i")" && return; }
    done
}
# Fetches from a node. The token goes through a file, as other users see arguments.
ask() {
    if is_secure; then
        fetch --cacert "$DIR/certs/authority.pem" \
            -H @<(printf 'Authorization: Bearer %s\n' "$(cat "$(token_file)" 2>/dev/null)") "$@"
    else
        fetch "$@"
    fi
}
check_cluster() { [[ "$(last)" -gt 0 ]] || die "there is no cluster in $DIR; make one with: $SELF up"; }

# Prints the process id of node I, if the recorded process still is that node.
running_pid() {
    local dir pid
    dir="$(node_dir "$1")"
    pid="$(cat "$dir/pid" 2>/dev/null)" || return 1
    tr '\0' '\n' 2>/dev/null <"/proc/$pid/cmdline" | grep -qxF "$dir/starling.toml" || return 1
    printf '%s' "$pid"
}

process_state() {
    local pid
    if ! pid="$(running_pid "$1")"; then
        printf 'not running'
    elif is_starved "$1"; then
        printf 'starved, pid %s' "$pid"
    elif [[ "$(sed 's/.*) //' "/proc/$pid/stat" | cut -d' ' -f1)" == T ]]; then
        printf 'paused, pid %s' "$pid"
    else
        printf 'running, pid %s' "$pid"
    fi
}

check_node() {
    local numbers
    check_cluster
    numbers="$(present | paste -sd ' ')"
    [[ "${1:-}" =~ ^[1-9][0-9]{0,3}$ ]] || die "name a node by its number, one of: $numbers"
    [[ $1 -le $(last) ]] || die "there is no node $1, only: $numbers"
    ! has_left "$1" || die "node-$1 has left the cluster; add a new one with: $SELF add"
}

# check_count COMMAND N: rejects a number of new nodes that is malformed or too large.
check_count() {
    [[ "$2" =~ ^[1-9][0-9]{0,3}$ && "$2" -le $MOST_AT_ONCE ]] || die "$1 takes a number of nodes, 1 to $MOST_AT_ONCE"
}

# Exits unless all ten ports of node I exist. The relay between sites uses the last eight.
check_ports() {
    (($(http_port "$1") + 9 <= 65535)) || die "node-$1 would need ports above 65535; use fewer nodes, or a lower CLUSTER_BASE_PORT"
}

# Prints the setting that names N founders.
founders_setting() {
    local i
    printf 'initial_nodes = [\n'
    for ((i = 1; i <= $1; i++)); do
        printf '  { id = "node-%s", peer = "127.0.0.1:%s" },\n' "$i" "$(peer_port "$i")"
    done
    printf ']'
}

# Prints the setting that leads a new node to the present ones.
join_setting() {
    local i
    printf 'join = ['
    for i in $(present); do printf '"127.0.0.1:%s", ' "$(peer_port "$i")"; done
    printf ']'
}

# Prints the memory that a node finds: that of the machine, or of its control group. Nothing where the system does not tell.
memory_limit_mib() {
    [[ -r /proc/meminfo ]] || return 0
    { awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo && memory_bounds / | sed 1d; } | sort -n | sed -n 1p
}

# write_settings I PEERS: writes the settings of node I. PEERS is the output of founders_setting or join_setting.
write_settings() {
    local i="$1" dir
    dir="$(node_dir "$i")"
    mkdir -p "$dir/data"
    {
        printf 'id = "node-%s"\nhttp = "127.0.0.1:%s"\n' "$i" "$(http_port "$i")"
        printf 'peer = "127.0.0.1:%s"\ndata_dir = "%s/data"\n' "$(peer_port "$i")" "$dir"
        ! is_secure || printf 'auth = "enforce"\n'
        # The nodes share the machine, so their caches must not each grow with its memory.
        [[ "$(memory_limit_mib)" -le 2048 ]] || printf 'storage.block_cache_bytes = "256MiB"\n'
        printf '%s\n' "$2"
        ! is_secure || "$BINARY" cert node "node-$i" --dir "$DIR/certs" --force 2>/dev/null
    } >"$dir/starling.toml"
}

# Prints the names of the variables in this environment that are for nodes, and not for commands.
variables_for_nodes() {
    local name
    for name in "${!STARLING_@}" "${!OTEL_@}"; do
        case "$name" in
            STARLING_NODE | STARLING_TOKEN | STARLING_TOKEN_FILE | STARLING_CA) ;;
            STARLING_CLIENT_CERTIFICATE | STARLING_CLIENT_KEY) ;;
            *) printf '%s\n' "$name" ;;
        esac
    done
}

# Prints the variables that node I was last ready with, as lines of a shell script.
kept_variables() { cat "$(node_dir "$1")/environment" 2>/dev/null || true; }

# Prints the kept variables, updated from this environment. An empty value removes a variable.
wanted_variables() {
    local name kept
    kept="$(kept_variables "$1")"
    for name in $(variables_for_nodes); do
        kept="$(grep -v "^export $name=" <<<"$kept" || true)"
        [[ -z "${!name}" ]] || kept+=$'\n'"$(printf 'export %s=%q' "$name" "${!name}")"
    done
    grep . <<<"$kept" | sort || true
}

find_binary() {
    if [[ -z "$BINARY" && -s "$DIR/binary" ]]; then
        BINARY="$(cat "$DIR/binary")"
    elif [[ -z "$BINARY" ]]; then
        BINARY="$CARGO_TARGET_DIR/release/starling"
        [[ -x "$BINARY" ]] || { ensure_build_tools && build release; }
    fi
    [[ -x "$BINARY" ]] || die "$BINARY is not an executable; name another one in CLUSTER_BINARY"
}

# start I [VARIABLES]: starts node I with these variables, which default to wanted_variables.
start() {
    local i="$1" variables="${2-$(wanted_variables "$1")}" dir behind_relay
    dir="$(node_dir "$i")"
    behind_relay="$(relay_variables "$i")" || die "the relay can't take the peer port of node-$i"
    # The variables may hold secrets.
    (umask 077 && printf '%s\n' "$variables" >"$dir/environment.new")
    (
        # shellcheck disable=SC2046 # names of variables, one a word
        unset $(variables_for_nodes)
        # shellcheck source=/dev/null
        source "$dir/environment.new"
        eval "$behind_relay"
        # In its own session, the node outlives this script and its terminal.
        exec setsid nohup "$BINARY" server --config "$dir/starling.toml" </dev/null >>"$dir/log" 2>&1
    ) &
    printf '%s\n' "$!" >"$dir/pid"
    disown
}

wait_gone() {
    local i="$1" tenths
    for ((tenths = 0; tenths < STOP_SECONDS * 10; tenths++)); do
        running_pid "$i" >/dev/null || return 0
        sleep 0.1
    done
    return 1
}

# Whether node I is ready, or only lacks the other nodes.
has_started() {
    [[ "$(ask --no-fail "$(url "$1")/readyz" 2>/dev/null)" =~ \"status\":\"ready\"|reaches\ no\ quorum ]]
}

wait_ready() {
    local i="$1" tenths
    for ((tenths = 0; tenths < READY_SECONDS * 5; tenths++)); do
        # Another node may be responding on this port, so check the process too.
        if has_started "$i" && running_pid "$i" >/dev/null; then
            # Variables that keep a node from starting are not kept.
            [[ ! -e "$(node_dir "$i")/environment.new" ]] || mv "$(node_dir "$i")"/environment{.new,}
            return 0
        fi
        # The node's process appears only after setsid has executed it, so allow a moment.
        if ((tenths > 5)) && ! running_pid "$i" >/dev/null; then
            die "node-$i ended while it started; the end of $(node_dir "$i")/log: $(tail -n 1 "$(node_dir "$i")/log")"
        fi
        sleep 0.2
    done
    die "node-$i is not ready after $READY_SECONDS s; see $(node_dir "$i")/log"
}

stop() {
    local i="$1" pid
    pid="$(running_pid "$i")" || return 0
    kill -TERM "$pid" 2>/dev/null || true
    # A paused node handles the signal only after it resumes.
    kill -CONT "$pid" 2>/dev/null || true
    wait_gone "$i" && return 0
    say "node-$i did not stop within $STOP_SECONDS s and is killed"
    kill -KILL "$pid" 2>/dev/null || true
    wait_gone "$i" || die "node-$i can't be killed"
}

# Stops node I, which has left the cluster.
retire() {
    touch "$(node_dir "$1")/left"
    cure "$1"
    stop "$1"
}

# Whether node J sees node I up, and keeps no hints for it.
has_brought_all() {
    local cluster repair
    cluster="$(ask "$(url "$2")/v1/cluster")" && repair="$(ask "$(url "$2")/v1/repair")" || return 1
    grep -q "\"id\":\"node-$1\"[^}]*\"state\":\"up\"" <<<"$cluster" &&
        ! grep -q "\"target\":\"node-$1\"" <<<"$repair"
}

# Waits until another node may stop without a gap: all others see node I up, and it has what it missed.
wait_caught_up() {
    local other tenths
    for other in $(present); do
        [[ "$other" == "$1" ]] && continue
        for ((tenths = 0; ; tenths++)); do
            has_brought_all "$1" "$other" && break
            ((tenths < CATCH_UP_SECONDS * 10)) ||
                die "node-$other does not see node-$1 up, or still keeps writes for it; the others run as they did. See: scripts/cluster.sh status"
            sleep 0.1
        done
    done
}

# Starts node I again, with the variables of this environment. If it does not start with them, it gets its old ones back.
restart() {
    stop "$1"
    start "$1"
    (wait_ready "$1") && return
    [[ "$(wanted_variables "$1")" != "$(kept_variables "$1")" ]] || exit 1
    stop "$1"
    start "$1" "$(kept_variables "$1")"
    wait_ready "$1"
    die "node-$1 does not start with the new settings, and runs with its old ones again"
}

# Exports the certificate authority and the token file for the commands of $BINARY.
let_in() {
    is_secure || return 0
    STARLING_TOKEN_FILE="$(token_file)"
    export STARLING_CA="$DIR/certs/authority.pem" STARLING_TOKEN_FILE
}

# Creates a token for this script through node I, unless it has a valid one. A node's own token ends when that node
# leaves.
make_token() {
    is_secure || return 0
    if [[ -s "$DIR/token" ]]; then
        ! ask -o /dev/null "$(url "$1")/v1/cluster" 2>/dev/null || return 0
        rm "$DIR/token"
    fi
    let_in
    if (umask 077 && "$BINARY" token create cluster-script --rights admin --node "$(url "$1")" >"$DIR/token.new" 2>/dev/null); then
        mv "$DIR/token.new" "$DIR/token"
    else
        rm -f "$DIR/token.new"
    fi
    let_in
}

cmd_up() {
    local n="" secure="" argument there founders i started=() outdated=()
    for argument in "$@"; do
        if [[ "$argument" == --secure ]]; then secure=1; else n="$argument"; fi
    done
    there="$(present | wc -l)"
    [[ -z "$n" ]] && n=$((there > 0 ? there : 3))
    # A cluster may have grown beyond the limit.
    [[ $there -gt 0 && "$n" == "$there" ]] || check_count up "$n"
    if ((there > 0 && there != n)); then
        die "$DIR holds a cluster of $there nodes; start it with: $SELF up. To make one of $n: '$SELF down', and move that folder aside"
    fi
    for i in $(present); do refuse_while_hanging "$i"; done
    find_binary
    if [[ -n "$secure" ]] && ! is_secure; then
        ((there == 0)) || die "the cluster in $DIR has no certificates, and docs/security.md says how it gets them; or make a new one in another CLUSTER_DIR"
        "$BINARY" cert init --dir "$DIR/certs" 2>/dev/null
    fi
    if ((there == 0)); then
        check_ports "$n"
        founders="$(founders_setting "$n")"
        for ((i = 1; i <= n; i++)); do write_settings "$i" "$founders"; done
        printf '%s\n' "$n" >"$DIR/nodes"
    fi
    for i in $(present); do
        running_pid "$i" >/dev/null && continue
        start "$i"
        started+=("$i")
    done
    for i in $(present); do
        wait_ready "$i"
        [[ "$(wanted_variables "$i")" == "$(kept_variables "$i")" ]] || outdated+=("$i")
    done
    restart_in_turn "${started[*]}" "${outdated[@]}"
    for i in $(present); do say "node-$i is ready: $(url "$i")"; done
    show_variables
    is_secure || return 0
    read -r i < <(present)
    make_token "$i"
    say
    say "The nodes speak TLS, and want to know who calls. For starling's commands:"
    printf '  export STARLING_CA=%q STARLING_TOKEN_FILE=%q STARLING_NODE=%s\n' "$DIR/certs/authority.pem" "$(token_file)" "$(url "$i")"
    say "For curl:"
    say "  curl --cacert \"\$STARLING_CA\" -H \"Authorization: Bearer \$(cat \"\$STARLING_TOKEN_FILE\")\" $(url "$i")/v1/cluster"
}

# restart_in_turn BEHIND I...: restarts nodes one after the other, so that requests go on. BEHIND: the numbers of
# nodes that have just started, and may lack writes.
restart_in_turn() {
    local behind="$1" i j
    shift
    for i in "$@"; do
        for j in $behind; do wait_caught_up "$j"; done
        say "node-$i restarts with new settings"
        restart "$i"
        behind="$i"
    done
}

# Prints the variables that the nodes keep. They apply even if this environment no longer has them.
show_variables() {
    local i names
    names="$(for i in $(present); do kept_variables "$i"; done | sed 's/^export \([^=]*\)=.*/\1/' | sort -u)"
    [[ -z "$names" ]] || say "settings from the environment, kept for later starts: $(paste -sd ' ' <<<"$names")"
}

cmd_down() {
    local i pids=()
    [[ "$(last)" -gt 0 ]] || { say "there is no cluster in $DIR" && return; }
    # A node can't close its store on a disk that hangs.
    cure
    # Stop all nodes at once. Otherwise the last would wait for nodes that are gone.
    for ((i = 1; i <= $(last); i++)); do
        stop "$i" &
        pids+=("$!")
    done
    for i in "${pids[@]}"; do wait "$i"; done
    stop_relay
    say "all nodes are stopped; their data is in $DIR"
}

cmd_status() {
    local i asked=""
    check_cluster
    for i in $(present); do
        printf 'node-%-3s %s  %s\n' "$i" "$(url "$i")" "$(process_state "$i")"
        if [[ -z "$asked" ]] && ask -o /dev/null --max-time 2 "$(url "$i")/readyz" 2>/dev/null; then
            asked="$i"
        fi
    done
    show_network
    [[ -n "$asked" ]] || die "no node is ready"
    find_binary
    say
    "$BINARY" cluster status --node "$(url "$asked")"
}

cmd_kill() {
    local pid
    pid="$(running_pid "$1")" || die "node-$1 is not running"
    kill -KILL "$pid"
    wait_gone "$1" || die "node-$1 can't be killed"
    say "node-$1 is killed; start it again with: $SELF restart $1"
}

cmd_pause() {
    local pid
    pid="$(running_pid "$1")" || die "node-$1 is not running"
    ! is_starved "$1" || die "a starved node can't be paused; first run: $SELF heal $1"
    kill -STOP "$pid"
    say "node-$1 is paused; let it go on with: $SELF resume $1"
}

cmd_resume() {
    local pid
    pid="$(running_pid "$1")" || die "node-$1 is not running"
    ! is_starved "$1" || die "node-$1 is starved, not paused; end that with: $SELF heal $1"
    kill -CONT "$pid"
    say "node-$1 goes on"
}

cmd_restart() {
    refuse_while_hanging "$1"
    find_binary
    ! is_starved "$1" || cmd_sicken starve "$1" 0
    restart "$1"
    say "node-$1 is ready: $(url "$1")"
}

# Prints the number of a node that serves, other than I.
ready_other_than() {
    local i
    for i in $(present); do
        [[ "$i" == "${1:-}" ]] && continue
        if ask -o /dev/null --max-time 2 "$(url "$i")/readyz" 2>/dev/null; then
            printf '%s' "$i"
            return
        fi
    done
    die "no ${1:+other }node is ready; see: $SELF status"
}

# Exits if a transition is running, because only one can run at a time.
refuse_while_changing() {
    local node
    node="$(url "$1")"
    "$BINARY" cluster status --json --node "$node" | grep -Eq '"phase": "(prepare|switch)"' || return 0
    "$BINARY" cluster status --node "$node" | sed -n '/^layout .* becomes /,$p' >&2
    die "another change is running; wait for its end, or give it up with: $BINARY cluster abort --node $node"
}

# Whether node J sees node I as a member or as joining. True if J does not respond.
is_taken_in() {
    local cluster
    cluster="$("$BINARY" cluster status --json --node "$(url "$2")" 2>/dev/null)" || return 0
    tr -d '\n' <<<"$cluster" | grep -Eq "\"id\": \"node-$1\"[^{}]*\"role\": \"(member|joining)\""
}

# apply_through I J ARGUMENT...: adds the candidates, node I and all later nodes, in one transition through node J.
# Waits until they respond. Removes them on failure.
apply_through() {
    local first="$1" through="$2" node i tenths joins=() late="$1" said="" fits="" nodes_are="node-$1 is"
    shift 2
    node="$(url "$through")"
    for i in $(seq "$first" "$(last)"); do joins+=(--join "node-$i=127.0.0.1:$(peer_port "$i")"); done
    ((first == i)) || nodes_are="node-$first to node-$i are"
    for ((tenths = 0; tenths < READY_SECONDS * 10; tenths++)); do
        said="$("$BINARY" cluster plan --node "$node" "${joins[@]}" "$@" 2>&1 >/dev/null)" && fits=1 && break
        # Retry only while a candidate is still starting. Other errors are permanent.
        [[ "$said" =~ node-([0-9]+)\ does\ not\ answer\ as\ a\ node\ that\ wants\ to\ join ]] || break
        late="${BASH_REMATCH[1]}"
        running_pid "$late" >/dev/null || ((tenths < 10)) || break
        sleep 0.1
    done
    if [[ -n "$fits" ]]; then
        "$BINARY" cluster apply --yes --wait --node "$node" "${joins[@]}" "$@" && return
        ! is_taken_in "$first" "$through" ||
            die "$nodes_are started, and the change goes on without this script; see: $SELF status"
    else
        printf '%s\n' "$said" >&2
        running_pid "$late" >/dev/null || tail -n 1 "$(node_dir "$late")/log" >&2
    fi
    for i in $(seq "$first" "$(last)"); do
        stop "$i"
        rm -rf "$(node_dir "$i")"
    done
    printf '%s\n' "$((first - 1))" >"$DIR/nodes"
    die "nothing was changed, and $nodes_are gone again"
}

# start_candidates N J: starts N candidates with the variables of node J, and prints the number of the first one.
start_candidates() {
    local first peers i
    first=$(($(last) + 1))
    check_ports $((first + $1 - 1))
    peers="$(join_setting)"
    for ((i = first; i < first + $1; i++)); do
        printf '%s\n' "$i" >"$DIR/nodes"
        write_settings "$i" "$peers"
        (umask 077 && kept_variables "$2" >"$(node_dir "$i")/environment")
        start "$i"
    done
    printf '%s' "$first"
}

cmd_add() {
    local n="${1-1}" first i through
    check_count add "$n"
    check_cluster
    find_binary
    through="$(ready_other_than)"
    make_token "$through"
    refuse_while_changing "$through"
    first="$(start_candidates "$n" "$through")"
    apply_through "$first" "$through"
    for ((i = first; i < first + n; i++)); do
        wait_ready "$i"
        say "node-$i is in the cluster: $(url "$i")"
    done
}

cmd_remove() {
    local through
    running_pid "$1" >/dev/null ||
        die "node-$1 does not run, and could not give its data away: start it with '$SELF restart $1', or give its place to another node with '$SELF replace $1'"
    find_binary
    through="$(ready_other_than "$1")"
    make_token "$through"
    "$BINARY" cluster apply --yes --wait --node "$(url "$through")" --leave "node-$1"
    retire "$1"
    say "node-$1 has left; its folder is $(node_dir "$1")"
}

cmd_replace() {
    local through i dead=()
    find_binary
    through="$(ready_other_than "$1")"
    make_token "$through"
    refuse_while_changing "$through"
    running_pid "$1" >/dev/null || dead=(--dead "node-$1")
    i="$(start_candidates 1 "$1")"
    apply_through "$i" "$through" --replace "node-$1=node-$i" "${dead[@]}"
    retire "$1"
    wait_ready "$i"
    say "node-$i has the place of node-$1: $(url "$i")"
}

cmd_wipe() {
    local dir through
    dir="$(node_dir "$1")"
    refuse_while_hanging "$1"
    # Without another node, the data would be gone for good.
    through="$(ready_other_than "$1")"
    find_binary
    make_token "$through"
    stop "$1"
    rm -rf "${dir:?}/data"
    mkdir "$dir/data"
    start "$1"
    say "node-$1 starts with an empty disk. To the others it is a stranger under a known name: it must"
    say "not serve, as it lacks what it once acknowledged, and asks to take its own place:"
    say "  $BINARY cluster apply --replace node-$1=node-$1 --yes --node $(url "$through")"
    sleep 2
    say "The end of its log: $(tail -n 1 "$dir/log")"
}

# takes MOST GIVEN...: rejects surplus arguments.
takes() {
    [[ $(($# - 1)) -le $1 ]] || die "too many arguments: ${*:2}; see: $SELF help"
}

# Validates the environment variables that locate the cluster.
check_place() {
    [[ "$BASE_PORT" =~ ^[1-9][0-9]{0,4}$ && "$BASE_PORT" -lt 65000 ]] ||
        die "CLUSTER_BASE_PORT=$BASE_PORT is not a port below 65000"
    DIR="$(realpath -m -- "$DIR")"
    local settings port
    settings="$(node_dir 1)/starling.toml"
    ! has_sites || settings="$DIR/$(head -n 1 "$DIR/sites")/node-1/starling.toml"
    [[ -f "$settings" ]] || return 0
    port="$(sed -n 's/^http = "127.0.0.1:\([0-9]*\)"$/\1/p' "$settings")"
    [[ "$port" == "$BASE_PORT" ]] ||
        die "the cluster in $DIR has its first port at $port: set CLUSTER_BASE_PORT=$port, or another CLUSTER_DIR"
}

# Prints the numbers of the nodes that don't serve, and are unknown to a serving node.
unknown() {
    local i cluster=""
    for i in $(present); do
        cluster="$(ask --max-time 2 "$(url "$i")/v1/cluster" 2>/dev/null)" && break
    done
    [[ -n "$cluster" ]] || return 0
    for i in $(present); do
        grep -q "\"id\":\"node-$i\"" <<<"$cluster" ||
            ask -o /dev/null --max-time 2 "$(url "$i")/readyz" 2>/dev/null || printf '%s\n' "$i"
    done
}

# Records the nodes that have left the cluster, in case the command that removed them was interrupted.
note_left() {
    local i
    [[ -n "$(unknown)" ]] || return 0
    # Give a node that has just started time to appear.
    sleep 3
    for i in $(unknown); do
        say "node-$i has left the cluster meanwhile"
        retire "$i"
    done
}

main() {
    local command="${1:-}"
    shift || true
    if [[ "$command" == --site ]]; then
        check_place
        at_site "${1:-}" main "${@:2}"
        return
    elif [[ "$command $*" == up*\ --sites* ]] || { has_sites && [[ ! "$command" =~ ^(-h|--help|help)?$ ]]; }; then
        sites_main "$command" "$@"
        return
    fi
    case "$command" in
        down | status) takes 0 "$@" ;;
        up) takes 2 "$@" ;;
        add | kill | pause | resume | restart | wipe | remove | replace | isolate | heal) takes 1 "$@" ;;
        cut | split | slow | slow-sync | slow-read | hang | starve) ;;
        -h | --help | help)
            usage
            exit
            ;;
        *)
            usage >&2
            [[ -z "$command" ]] || printf '\nerror: there is no command %s\n' "$command" >&2
            exit 2
            ;;
    esac
    check_place
    let_in
    case "$command" in status | add | restart | wipe | remove | replace) note_left ;; esac
    # These commands may wait for nodes that a fault keeps apart.
    case "$command" in up | add | restart | wipe | remove | replace) show_faults >&2 ;; esac
    case "$command" in
        up) cmd_up "$@" ;;
        down) cmd_down ;;
        status) cmd_status ;;
        add) cmd_add "$@" ;;
        cut | split) "cmd_$command" "$@" ;;
        heal) if [[ $# -eq 0 ]]; then cmd_heal; else cmd_heal_node "$1"; fi ;;
        slow | slow-sync | slow-read | hang | starve) cmd_sicken "$command" "$@" ;;
        kill | pause | resume | restart | wipe | remove | replace | isolate)
            check_node "${1:-}"
            "cmd_$command" "$1"
            ;;
    esac
}

# Other scripts source this file for its functions.
[[ "${BASH_SOURCE[0]}" != "$0" ]] || main "$@"
