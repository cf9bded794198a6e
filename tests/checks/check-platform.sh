#!/usr/bin/env bash
# Checks the Rust code of all crates for a target. It links nothing.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

[[ $# -eq 2 ]] || die "usage: tests/checks/check-platform.sh TARGET FOLDER_WITH_BINDINGS_OF_ROCKSDB"
target="$1"
export CARGO_INCREMENTAL=0

[[ -d "$(rustc --print target-libdir --target "$target")" ]] || rustup target add "$target"

# The C libraries would need the target's headers, and take minutes. These settings replace their build scripts.
mkdir -p "$CARGO_TARGET_DIR"
settings="$CARGO_TARGET_DIR/$target.toml"
ring="$(cargo pkgid --manifest-path "$ROOT/Cargo.toml" ring | sed 's/.*@//; s/\./_/g')"
cat >"$settings" <<TOML
[target.$target]
rocksdb = { rustc-env = { OUT_DIR = "$2" } }
jemalloc = {}
lz4 = {}
zstd = {}
ring_core_${ring}_ = {}
TOML

cd "$ROOT"
# The variable keeps blake3 from compiling C for Arm.
CARGO_FEATURE_NO_NEON=1 cargo check --locked --workspace --features starling/sim --keep-going --target "$target" --config "$settings"
