#!/usr/bin/env bash
# Counts the instructions that hash trees add to a quorum PUT, by comparing builds with and without them. Takes about 15
# minutes.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
ensure_build_tools
ensure_packages valgrind

WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT

# The instructions of a PUT, with this binary.
count() {
    "$ROOT/benches/instructions.py" "$1" --json | python3 -c 'import json, sys; print(json.load(sys.stdin)["PUT"])'
}

build release
with="$(count "$BINARY")"
# In a copy of the source, because the product must have no switch that turns its trees off.
mkdir "$WORK/source"
git -C "$ROOT" ls-files -z | tar --create --null --directory "$ROOT" --files-from - | tar --extract --directory "$WORK/source"
TREE_ENTRY="$WORK/source/src/node/replica/tree_entry.rs"
sed -i 's/if record.is_absent() {/if true {/' "$TREE_ENTRY"
grep -q 'if true {' "$TREE_ENTRY" || die "tree_entry.rs has changed: adjust this script"
# Cargo names its files by their settings, not by the folder of the source. With a setting of its own, this node does not
# replace the real one in the target folder.
(cd "$WORK/source" && cargo build --locked --release --bin starling --config profile.release.package.starling-node.debug=1)
without="$(count "$BINARY")"
# Put the real binary back at its path.
build release
say "a quorum PUT on all three nodes: $with instructions"
say "the same without trees: $without"
say "the trees add $(((with - without) * 1000 / without)) per mille"
