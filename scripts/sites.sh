# shellcheck shell=bash
# The sites of scripts/cluster.sh, which sources this file.
#
# Each site is a cluster in a folder of its own. Sites call each other only through the relay of the folder above theirs.
# The relay has a port for each node and each calling site: the eight ports after the node's peer port.

readonly MOST_SITES=8 MOST_SITE_URLS=32 SHARED_BUCKET=demo

has_sites() { [[ -s "$DIR/sites" ]]; }
sites() { cat "$DIR/sites"; }
other_sites() { grep -vxF -- "$1" "$DIR/sites"; }
# Prints the place of a site among all, from 0.
site_place() { printf '%s' $(($(grep -nxF -- "$1" "$DIR/sites" | cut -d: -f1) - 1)); }

check_site() {
    has_sites || die "there are no sites in $DIR; make them with: $SELF up --sites fra,nyc"
    grep -qxF -- "$1" "$DIR/sites" ||
        die "there is no site '$1', only: $(sites | paste -sd ' '). For a command on nodes, begin with: $SELF --site NAME"
}

check_relay() { has_relay || die "the relay between the sites does not run; start it with: $SELF up"; }

# Makes all later functions work on the cluster of one site.
enter_site() {
    check_site "$1"
    local founders
    read -r founders _ <"$DIR/$1/ports"
    BASE_PORT=$((BASE_PORT + 10 * founders * $(site_place "$1")))
    DIR="$DIR/$1" SELF="$SELF --site $1"
}

# at_site SITE FUNCTION ARGUMENT...
at_site() (
    enter_site "$1"
    let_in
    "${@:2}"
)

# Runs a command of starling on the cluster.
run_starling() {
    local through
    through="$(ready_other_than)"
    "$BINARY" "$@" --node "$(url "$through")"
}

# make_sites LIST N: makes the folders of new sites with N nodes each.
make_sites() {
    local names site
    [[ "$(last)" -eq 0 ]] || die "$DIR holds a cluster without sites; name another folder in CLUSTER_DIR"
    [[ "$1" =~ ^[a-z][a-z0-9-]{0,31}(,[a-z][a-z0-9-]{0,31})+$ ]] ||
        die "--sites takes two or more names of lower-case letters, digits and hyphens, such as: fra,nyc"
    IFS=, read -ra names <<<"$1"
    [[ ${#names[@]} -le $MOST_SITES ]] || die "--sites takes at most $MOST_SITES names"
    [[ -z "$(printf '%s\n' "${names[@]}" | sort | uniq -d)" ]] || die "--sites has a name twice"
    [[ ! ",$1," =~ ,(none|sites|shared|relay|nodes|binary|node-1), ]] || die "a site can't have the name ${BASH_REMATCH[1]}"
    check_count up "$2"
    for site in "${names[@]}"; do
        mkdir -p "$DIR/$site"
        printf '%s %s\n' "$2" "${#names[@]}" >"$DIR/$site/ports"
    done
    printf '%s\n' "${names[@]}" >"$DIR/sites"
}

# route FROM TO: opens the relay's ports from one site to the nodes of another one, and prints their URLs.
# `starling site add` takes only MOST_SITE_URLS, so later nodes get none.
route() {
    local i target port
    for i in $(at_site "$2" present | sed -n "1,${MOST_SITE_URLS}p"); do
        target="$(at_site "$2" url "$i")"
        port="$(relay route "$1" "$2" $((${target##*:} + 2 + $(site_place "$1"))) "${target##*:}")" || return 1
        printf '%s:%s\n' "${target%:*}" "$port"
    done
}

# link_site FROM TO: tells one site the way to another one, unless it was told the same before.
link_site() {
    local urls access=() told="$DIR/$1/urls-of-$2" token="$DIR/$1/token-for-$2"
    urls="$(route "$1" "$2" | paste -sd ,)"
    [[ "$urls" != "$(cat "$told" 2>/dev/null)" ]] || return 0
    if at_site "$2" is_secure; then
        [[ -s "$token" ]] ||
            (umask 077 && at_site "$2" run_starling token create "$1" --rights replicate --buckets '*' >"$token" 2>/dev/null) ||
            die "site $2 can't make a token for site $1"
        access=(--site-ca "$DIR/$2/certs/authority.pem" --site-token-file "$token")
    fi
    insist_at "$1" site add "$2" --url "$urls" "${access[@]}"
    printf '%s\n' "$urls" >"$told"
}

# insist_at SITE ARGUMENT...: repeats a command of starling, because new nodes take a moment to find each other.
insist_at() {
    local said end=$((SECONDS + READY_SECONDS))
    until said="$(at_site "$1" run_starling "${@:2}" 2>&1)"; do
        ((SECONDS < end)) || die "'starling ${*:2}' fails at site $1: $said"
        sleep 0.5
    done
}

link_all() {
    local from to
    find_binary
    has_relay || relay start
    for from in $(sites); do
        for to in $(other_sites "$from"); do link_site "$from" "$to"; done
    done
}

sites_up() {
    local list="" n="" flags=() site founders
    while [[ $# -gt 0 ]]; do
        case "$1" in
            --sites)
                [[ $# -ge 2 ]] || die "name the sites: --sites fra,nyc"
                list="$2"
                shift
                ;;
            --sites=*) list="${1#*=}" ;;
            --secure) flags=(--secure) ;;
            *) takes 1 ${n:+"$n"} "$1" && n="$1" ;;
        esac
        shift
    done
    require_python
    has_sites || make_sites "$list" "${n:-3}"
    [[ -z "$list" || "$list" == "$(sites | paste -sd ,)" ]] ||
        die "$DIR holds the sites $(sites | paste -sd ,); start them with: $SELF up"
    for site in $(sites); do
        say "site $site:"
        founders=""
        [[ -s "$DIR/$site/nodes" ]] || read -r founders _ <"$DIR/$site/ports"
        at_site "$site" main up "${founders:-$n}" "${flags[@]}"
    done
    link_all
    [[ ! -e "$DIR/shared" ]] || return 0
    for site in $(sites); do
        insist_at "$site" bucket set "$SHARED_BUCKET" --sites "$(other_sites "$site" | paste -sd ,)"
    done
    touch "$DIR/shared"
    say "the sites share the bucket $SHARED_BUCKET"
}

sites_down() {
    local site
    for site in $(sites); do at_site "$site" cmd_down; done
    stop_relay
}

sites_status() {
    local site status=0
    find_binary
    for site in $(sites); do
        say "site $site:"
        at_site "$site" main status && say && at_site "$site" run_starling site status || status=1
        say
    done
    check_relay
    show_faults
    return "$status"
}

check_link() {
    check_site "$1"
    check_site "$2"
    [[ "$1" != "$2" ]] || die "name two different sites"
    check_relay
}

sites_cut() {
    local argument ends=() one_way=""
    for argument in "$@"; do
        if [[ "$argument" == --one-way ]]; then one_way=1; else ends+=("$argument"); fi
    done
    [[ ${#ends[@]} -eq 2 ]] || die "name two sites: $SELF cut fra nyc [--one-way]"
    local a="${ends[0]}" b="${ends[1]}"
    check_link "$a" "$b"
    if [[ -n "$one_way" ]]; then
        relay block "$b:$a"
        say "$b can't pull from $a; undo it with: $SELF heal"
    else
        relay cut "$a:$b" "$b:$a"
        say "$a and $b can't reach each other; undo it with: $SELF heal"
    fi
}

sites_slow() {
    [[ $# -eq 3 && "$3" =~ ^(0|[1-9][0-9]{0,4})(ms)?$ ]] ||
        die "name two sites, and a round trip of 0 to 99999 milliseconds: $SELF slow fra nyc 100"
    check_link "$1" "$2"
    relay round-trip "$1:$2" "${3%ms}"
    say "a round trip between $1 and $2 takes ${3%ms} ms; undo it with: $SELF heal"
}

sites_heal() {
    local site
    for site in $(sites); do at_site "$site" cmd_heal >/dev/null; done
    check_relay
    relay heal
    say "the network is whole, and no node is sick"
}

sites_main() {
    local command="$1"
    shift
    case "$command" in
        down | status | heal) takes 0 "$@" ;;
        up | cut | slow) ;;
        *) die "$DIR holds several sites; name one: $SELF --site $(head -n 1 "$DIR/sites") $command $*" ;;
    esac
    check_place
    "sites_$command" "$@"
}
