#!/usr/bin/env bash
# Upgrades two sites of the previous release, with TLS and tokens, while `starling verify` runs. Then runs the cluster tests of
# that release's clients against the new nodes.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

if [[ $# -ne 3 || ! -x "$2" || ! -x "$3" ]]; then
    say "Usage: tests/checks/check-previous-release.sh COMMIT OLD_BINARY NEW_BINARY" >&2
    exit 2
fi
OLD="$(realpath "$2")" NEW="$(realpath "$3")" WORK="$(mktemp -d)"
export CLUSTER_DIR="$WORK/sites" CLUSTER_BASE_PORT="${CLUSTER_BASE_PORT:-17870}" CLUSTER_BINARY="$NEW"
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

heading "two sites of $("$OLD" --version)"
CLUSTER_BINARY="$OLD" cluster up 3 --sites fra,nyc --secure
cat "$CLUSTER_DIR"/*/certs/authority.pem >"$WORK/authorities.pem"
# Old nodes keep only the old release's promises, so that release judges. The first run has exact buckets and indexes.
at fra "$OLD" verify --duration 10m --rate 50 >"$WORK/verdict-local" &
judges=($!)
at fra "$OLD" verify --duration 10m --rate 50 --bucket both --site "$(nodes_of nyc)" --site-token-file "$(token_of nyc)" >"$WORK/verdict-sites" &
judges+=($!)
sleep 20

for site in fra nyc; do
    heading "the upgrade of $site"
    for node in 1 2 3; do
        cluster --site "$site" restart "$node"
        (at "$site" "$NEW" cluster wait "node-$node")
    done
    (at "$site" "$NEW" cluster upgrade --finish)
    sleep 15
done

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
python3 -m venv "$WORK/venv"
"$WORK/venv/bin/pip" install --quiet --disable-pip-version-check "$WORK/old/clients/python" pytest
(cd "$WORK/old/clients/python" && "$WORK/venv/bin/pytest" -q -m cluster)
(cd "$WORK/old/clients/typescript" && npm ci --no-audit --no-fund && npm run test:cluster)
(cd "$WORK/old" && cargo test --locked --target-dir "$CACHE_DIR/previous-release" --package starling-client --test behaviours -- --include-ignored cluster::)
