#!/usr/bin/env bash
# Upgrades two sites of the previous release, with TLS, tokens, large values and a history, while `starling verify` runs. Then runs
# the cluster tests of that release's clients against the new nodes.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

if [[ $# -ne 3 || ! -x "$2" || ! -x "$3" ]]; then
    say "Usage: tests/checks/check-previous-release.sh COMMIT OLD_BINARY NEW_BINARY" >&2
    exit 2
fi
OLD="$(realpath "$2")" NEW="$(realpath "$3")" WORK="$(mktemp -d)"
export CLUSTER_DIR="$WORK/sites" CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-17870}" CLUSTER_BINARY="$NEW"
# Each key is the size of its value.
readonly FILES=(70000 1000000 8000000)

cluster() { "$ROOT/scripts/cluster.sh" "$@"; }
trap 'jobs -p | xargs -r kill -KILL; cluster down >/dev/null; rm -rf "$WORK"' EXIT

nodes_of() {
    local first="$CLUSTER_BASE_PORT"
    [[ "$1" == fra ]] || first=$((first + 30))
    seq -s , -f 'https://127.0.0.1:%.0f' "$first" 10 $((first + 20))
}
token_of() { find "$CLUSTER_DIR/$1/node-1" -name admin-token; }

# at SITE BINARY ARGUMENT...: replaces the shell, so call it in a subshell.
at() { exec "${@:2}" --node "$(nodes_of "$1")" --ca "$WORK/authorities.pem" --token-file "$(token_of "$1")"; }

# write_files BINARY GENERATION: overwrites the large values of the bucket `files`.
write_files() {
    local key
    mkdir "$WORK/$2"
    for key in "${FILES[@]}"; do
        head -c "$key" /dev/urandom >"$WORK/$2/$key"
        (at fra "$1" put files "$key" <"$WORK/$2/$key")
    done
}

# expect_files SITE BUCKET GENERATION
expect_files() {
    local key
    for key in "${FILES[@]}"; do
        (at "$1" "$NEW" get "$2" "$key") | cmp - "$WORK/$3/$key"
    done
    say "at $1, the bucket $2 has the values of the generation '$3'"
}

# start_recorder BINARY
start_recorder() {
    at fra "$1" backup follow "$WORK/history" --bucket files &
    recorder=$!
}

stop_recorder() {
    kill -TERM "$recorder"
    wait "$recorder"
}

# Prints a time whose moment in the history has all earlier writes, and no later one.
settled_time() {
    sleep 3
    date --utc +%FT%T.%3NZ
    sleep 3
}

heading "an exact bucket with members of both releases"
"$ROOT/tests/checks/check-mixed-group.sh" "$OLD" "$NEW"

heading "two sites of $("$OLD" --version)"
CLUSTER_BINARY="$OLD" cluster up 3 --sites fra,nyc --secure
cat "$CLUSTER_DIR"/*/certs/authority.pem >"$WORK/authorities.pem"
(at fra "$OLD" bucket set files --changes true --sites nyc)
(at nyc "$OLD" bucket set files --sites fra)
start_recorder "$OLD"
write_files "$OLD" first
before_upgrade="$(settled_time)"
# Old nodes keep only the old release's promises, so that release judges. The first run has exact buckets and indexes.
at fra "$OLD" verify --duration 10m --rate 50 >"$WORK/verdict-local" &
judges=($!)
at fra "$OLD" verify --duration 10m --rate 50 --bucket both --site "$(nodes_of nyc)" --site-token-file "$(token_of nyc)" >"$WORK/verdict-sites" &
judges+=($!)
sleep 20

generation=first
for site in fra nyc; do
    heading "the upgrade of $site"
    for node in 1 2 3; do
        cluster --site "$site" restart "$node"
        (at "$site" "$NEW" cluster wait "node-$node")
    done
    expect_files "$site" files "$generation"
    stop_recorder
    start_recorder "$NEW"
    (at "$site" "$NEW" cluster upgrade --finish)
    generation="after-$site"
    write_files "$NEW" "$generation"
    (at nyc "$NEW" site wait fra)
    sleep 15
done

heading "the large values and their history"
expect_files nyc files "$generation"
(at fra "$NEW" backup restore "$WORK/history" --at "$before_upgrade" --bucket files --as before)
expect_files fra before first
(at fra "$NEW" backup restore "$WORK/history" --at "$(settled_time)" --bucket files --as after)
expect_files fra after "$generation"
stop_recorder

heading "the verdicts"
kill -INT "${judges[@]}"
status=0
for judge in "${judges[@]}"; do wait "$judge" || status=$?; done
cat "$WORK"/verdict-*
[[ $status -eq 0 ]] || die "a verdict is not sound"
(at fra "$NEW" verify --duration 20s --rate 100)
cluster down

heading "the clients of $1"
mkdir "$WORK/old"
# New dates make cargo build the test again. Its cached program has the path of an earlier run.
git -C "$ROOT" archive "$1" | tar --extract --touch --directory "$WORK/old"
# One step has a bound on a field that the edit's result lacks. Feature level 6 refuses that, so follow the changelog's step.
sed -i 's|"expect": {}, "at_least"|"expect": {}, "increment": {"/left": 0}, "at_least"|' "$WORK/old/clients/behaviours/cluster/expect.json"
python3 -m venv "$WORK/venv"
"$WORK/venv/bin/pip" install --quiet --disable-pip-version-check "$WORK/old/clients/python[test]"
(cd "$WORK/old/clients/python" && "$WORK/venv/bin/pytest" -q -m cluster)
(cd "$WORK/old/clients/typescript" && npm ci --no-audit --no-fund && npm run test:cluster)
(cd "$WORK/old" && cargo test --locked --target-dir "$CACHE_DIR/previous-release" --package starling-client --test behaviours -- --include-ignored cluster::)
