#!/usr/bin/env bash
# Builds the image from the tarball of a binary, and runs deploy/compose.yaml and the settings of deploy/kubernetes with it. Uses
# Podman, with its own storage, its own network and a base image from debootstrap. Needs root or sudo.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../scripts/lib.sh"

readonly KEY=/v1/kv/users/ada ADMIN_TOKEN=/var/lib/starling/data/admin-token SECRET="the secret of this check"

compose() {
    # Unlike Docker, Podman would give a read-only container a writable /tmp.
    podman-compose --podman-run-args=--read-only-tmpfs=false --file "${COMPOSE_FILE:-$ROOT/deploy/compose.yaml}" --project-name starling "$@" \
        >>"$WORK/log" 2>&1
}
ask() { fetch --retry 60 --retry-delay 1 --retry-all-errors "$@" 2>>"$WORK/log"; }

status_of() { fetch --no-fail --output /dev/null --write-out '%{http_code}' "$@"; }

# expect_tokens CONTAINER: checks that the node at port 7070 needs a token. Sets `bearer` to a header with one.
expect_tokens() {
    ask http://127.0.0.1:7070/readyz >/dev/null
    [[ "$(status_of "http://127.0.0.1:7070$KEY")" == 401 ]] || die "$1 serves a request without a token"
    starling_in "$1" cluster wait >/dev/null
    bearer="Authorization: Bearer $(starling_in "$1" token create app --rights read,write --buckets '*')"
    ask -H "$bearer" -X PUT --data-binary Ada "http://127.0.0.1:7070$KEY?consistency=all"
}

# expect_advice CONTAINER TEXT: checks that a node exits with an error that has this text.
expect_advice() {
    [[ "$(timeout 120 podman wait "$1")" == [1-9]* && "$(podman logs "$1" 2>&1)" == *"$2"* ]] ||
        die "$1 has not exited with the advice $2: $(podman logs "$1" 2>&1)"
    podman rm --volumes "$1" >/dev/null
}

# starling_in CONTAINER ARGUMENT...
starling_in() {
    say_command starling "${@:2}" >>"$WORK/log"
    timeout 300 podman exec --interactive "$1" starling "${@:2}" 2>>"$WORK/log"
}

# `top` leaves out a node that responds late, so this tries again.
top_counts_all_nodes() {
    local page
    for _ in {1..10}; do
        if page="$(podman exec "$1" starling top --once 2>&1)" && [[ "$page" != *"is not counted"* ]]; then
            return 0
        fi
    done
    say "$page"
    return 1
}

# check_commands CONTAINER: runs the commands that contact every node, or that write files.
check_commands() {
    local log
    starling_in "$1" cluster wait >/dev/null
    printf 'id,name\n1,Grace\n' | starling_in "$1" import people --key id >/dev/null
    top_counts_all_nodes "$1" || die "top leaves out a node"
    starling_in "$1" backup create /tmp/backup >/dev/null
    starling_in "$1" backup restore /tmp/backup --bucket people --as restored >/dev/null
    [[ "$(starling_in "$1" get restored 1)" == *Grace* ]]
    log="$(podman logs "$1" 2>&1)"
    [[ "$log" != *STARLING_NODE* ]] || die "the server takes STARLING_NODE for a setting"
    say "the commands work in $1"
}

check_notices() {
    podman run --rm --network none --entrypoint sh --workdir /usr/share/doc/starling starling \
        -c 'grep -q . copyright && grep -q . THIRD-PARTY-NOTICES'
    say "the image has the licence notices"
}

# Runs the commands of docs/install.md.
run_one_node() {
    local bearer run=(podman run --detach --name starling --publish 127.0.0.1:7070:7070 --no-healthcheck
        --env STARLING_ADVERTISE_HTTP=127.0.0.1:7070 --env STARLING_ADVERTISE_PEER=127.0.0.1:7071)
    trap 'podman logs --tail 20 starling >>"$WORK/log" 2>&1 || true; podman rm --all --force --time 0 >/dev/null' EXIT
    "${run[@]}" starling >>"$WORK/log" 2>&1
    expect_advice starling STARLING_AUTH=enforce
    say "without auth, the image exits with advice"
    "${run[@]}" --env STARLING_AUTH=enforce --env STARLING_TOKEN_FILE="$ADMIN_TOKEN" starling >>"$WORK/log" 2>&1
    expect_tokens starling
    say "one node serves with a token"
}

run_compose() {
    local bearer
    trap 'podman logs --names --tail 20 starling_node-1_1 >>"$WORK/log" 2>&1 || true; compose down --volumes' EXIT
    compose up --detach
    ask -X PUT --data-binary Ada "http://127.0.0.1:7070$KEY?consistency=all"
    [[ "$(ask "http://127.0.0.1:7080$KEY")" == Ada ]]
    ask http://127.0.0.1:7090/readyz >/dev/null
    [[ "$(status_of -H 'Host: another-site.example' "http://127.0.0.1:7070$KEY")" == 403 ]]
    podman healthcheck run starling_node-3_1
    say "three nodes serve"
    check_commands starling_node-2_1
    # New containers get other addresses.
    compose down
    compose up --detach
    [[ "$(ask "http://127.0.0.1:7090$KEY?consistency=all")" == Ada ]]
    say "new containers have the data"
    compose down --volumes
    sed 's/STARLING_AUTH: "off"/STARLING_AUTH: enforce/' "$ROOT/deploy/compose.yaml" >"$WORK/compose.yaml"
    COMPOSE_FILE="$WORK/compose.yaml" STARLING_CLUSTER_SECRET="$SECRET" compose up --detach
    expect_tokens starling_node-1_1
    say "one line and a secret turn tokens on"
}

# start_pod NUMBER OPTION...: a container like a pod of the StatefulSet. The name of the peer service has the addresses of all.
start_pod() {
    local name="starling-$1"
    podman run --detach --name "$name" --network pods --network-alias starling-peers --publish "127.0.0.1:$((7070 + 10 * $1)):7070" \
        --read-only --read-only-tmpfs=false --cap-drop ALL --no-healthcheck --volume "$name:/var/lib/starling" --volume /tmp \
        --volume "$ROOT/deploy/kubernetes:/etc/starling:ro" --env STARLING_ID="$name" \
        --env STARLING_ADVERTISE_HTTP="$name:7070" --env STARLING_ADVERTISE_PEER="$name:7071" \
        --env STARLING_NODE="http://$name:7070" --env STARLING_TOKEN_FILE="$ADMIN_TOKEN" "${@:2}" \
        starling server --config /etc/starling/starling.toml >>"$WORK/log" 2>&1
}

run_pods() {
    local number bearer with_secret=(--env STARLING_CLUSTER_SECRET="$SECRET")
    trap 'podman logs --tail 20 starling-0 >>"$WORK/log" 2>&1 || true; podman rm --all --force --time 0 >/dev/null' EXIT
    podman network create pods >/dev/null
    for number in 0 1 2; do start_pod "$number" "${with_secret[@]}"; done
    expect_tokens starling-0
    say "three pods form a cluster"
    check_commands starling-1
    start_pod 4
    expect_advice starling-4 STARLING_CLUSTER_SECRET
    # These start first, so they have more time to join than the pod that does.
    start_pod 5 --env STARLING_AUTH=off
    start_pod 6 --env STARLING_CLUSTER_SECRET="another secret of this check"
    start_pod 3 "${with_secret[@]}"
    [[ "$(ask -H "$bearer" "http://127.0.0.1:7100$KEY")" == Ada ]]
    say "a fourth pod joins it"
    starling_in starling-0 cluster wait >/dev/null
    [[ "$(starling_in starling-0 cluster status)" != *starling-[456]* ]] || die "the cluster knows a pod without its secret"
    [[ "$(status_of "http://127.0.0.1:7120/readyz")" == 503 && "$(status_of "http://127.0.0.1:7130/readyz")" == 503 ]]
    say "pods without the secret don't join"
}

build_image() {
    tar --create --directory "$WORK/debian" . | podman import --quiet - localhost/debian
    rm -r --one-file-system "$WORK/debian"
    # Like Docker without BuildKit, run every stage above the target. The build fails if one of them uses a compiler's image.
    podman build --format docker --network host --pull-never --layers=false --skip-unused-stages=false \
        --build-arg BASE=localhost/debian --target from-tarball --tag starling --file "$ROOT/Dockerfile" "$WORK/context"
}

# As root, in a new mount namespace.
if [[ "${1:-}" == --build ]]; then
    # On some disks, deleting the images and volumes takes as long as the whole check.
    mkdir "$WORK/storage"
    mount -t tmpfs storage "$WORK/storage"
    build_image
    exec unshare --net "$ROOT/tests/checks/check-container.sh" --inside
fi
# Also in a new network namespace.
if [[ "${1:-}" == --inside ]]; then
    ip link set lo up
    check_notices
    (run_one_node)
    (run_compose)
    (run_pods)
    exit
fi
if [[ $# -ne 1 || ! -x "$1" ]]; then
    say "Usage: tests/checks/check-container.sh BINARY" >&2
    exit 2
fi

# Docker's own packages include runc. Installing Debian's would remove them.
command -v runc >/dev/null || ensure_packages runc
ensure_packages podman podman-compose netavark aardvark-dns iptables iproute2
WORK="$(mktemp -d)"
trap 'as_root rm -rf --one-file-system "$WORK"' EXIT
cat >"$WORK/storage.conf" <<CONF
[storage]
driver = "overlay"
graphroot = "$WORK/storage"
runroot = "$WORK/run"
CONF
cat >"$WORK/containers.conf" <<CONF
[containers]
# Podman's own defaults are above the hard limits of some machines.
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[network]
network_backend = "netavark"
network_config_dir = "$WORK/networks"
[engine]
tmp_dir = "$WORK/tmp"
# Unlike crun, it also supports machines that mix both versions of cgroups.
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
CONF
# Mounts end with their namespace.
ISOLATED=(env WORK="$WORK" CONTAINERS_STORAGE_CONF="$WORK/storage.conf" CONTAINERS_CONF="$WORK/containers.conf" unshare --mount)

PACKAGE_COMPRESSION=1 "$ROOT/scripts/package.sh" --binary "$1" "$WORK/context/packages"
cp "$ROOT/LICENSE" "$WORK/context"
fresh_debian "$WORK/debian"
as_root "${ISOLATED[@]}" "$ROOT/tests/checks/check-container.sh" --build </dev/null || {
    [[ ! -e "$WORK/log" ]] || cat "$WORK/log"
    die "the containers failed a check"
}
