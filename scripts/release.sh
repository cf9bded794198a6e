#!/usr/bin/env bash
# Builds the release binary with profile-guided optimisation: one build to collect a profile under load, and one that
# uses it.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

readonly TARGET="$CACHE_DIR/shipped"

usage() {
    cat <<USAGE
Usage: scripts/release.sh [FILE]

Builds starling twice, with a few minutes of load on three nodes in between, and writes the binary to FILE
($TARGET/dist/starling). Quorum writes and reads cost it a tenth to a seventh
less than a build with the profile "dist" alone. Takes more than half an hour on 2 cores, and longer the first
time, for RocksDB.

  LLVM_PROFDATA  the path of an llvm-profdata with the LLVM version of \`rustc -vV\`. Default: install it with rustup
USAGE
}

case "${1:-}" in
    -h | --help | help) usage; exit 0 ;;
    -*) usage >&2; exit 2 ;;
esac

# build_with FLAG...: builds with extra compiler flags. Uses a separate folder, because changed flags rebuild
# everything.
build_with() {
    local build=(build --locked --profile dist --bin starling --target-dir "$TARGET")
    if [[ -n "${RUSTFLAGS+set}" ]]; then
        # RUSTFLAGS overrides the flags in .cargo/config.toml and in --config, even if it is empty.
        (cd "$ROOT" && RUSTFLAGS="$RUSTFLAGS $*" cargo "${build[@]}")
    else
        (cd "$ROOT" && cargo --config "target.$HOST.rustflags = [$(printf '"%s",' "$@")]" "${build[@]}")
    fi
}

ensure_build_tools
HOST="$(rustc -vV | sed -n 's/^host: //p')"
PROFDATA="${LLVM_PROFDATA:-$(dirname "$(rustc --print target-libdir)")/bin/llvm-profdata}"
if [[ ! -x "$PROFDATA" ]]; then
    [[ -z "${LLVM_PROFDATA:-}" ]] || die "LLVM_PROFDATA must be the path of a program, and $PROFDATA is not"
    rustup component add llvm-tools || die "can't get llvm-profdata from rustup: install it, and set LLVM_PROFDATA"
fi

# Use a fixed path, because a changed path rebuilds everything.
readonly PROFILE="$TARGET/starling.profdata"

heading "a build that counts"
build_with "-Cprofile-generate=$TARGET/counts"
rm -rf "$TARGET/counts"
heading "load"
# Without LLVM_PROFILE_FILE, starling skips the exit handler that writes the counts.
LLVM_PROFILE_FILE="$TARGET/counts/%m.profraw" "$ROOT/scripts/training-load.sh" "$TARGET/dist/starling"
"$PROFDATA" merge -o "$PROFILE" "$TARGET/counts"
heading "the build with the profile"
# Functions that don't match the profile are compiled without it, which needs no warning.
build_with "-Cprofile-use=$PROFILE" -Cllvm-args=--no-pgo-warn-mismatch
if [[ -n "${1:-}" ]]; then
    cp "$TARGET/dist/starling" "$1"
fi
say "built: ${1:-$TARGET/dist/starling}"
