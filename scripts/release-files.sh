#!/usr/bin/env bash
# Builds all files that a release uploads, with their checksums, and tests them.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

usage() {
    cat <<USAGE
Usage: scripts/release-files.sh [--binary FILE] [--untested] [FOLDER]

Writes the Debian package, the tarball, the Python wheel, the npm tarball, the Rust client's crate and SHA256SUMS into
FOLDER (packages/ in the clone), which has to be empty. It needs npm, and publishes nothing: see CONTRIBUTING.md.

The packaged binary must need neither a glibc newer than $OLDEST_GLIBC nor a shared libstdc++. It must also pass
'scripts/test.sh release limits chaos', which needs root or sudo. Otherwise FOLDER stays empty.

  --binary FILE  package this binary. Default: build one with scripts/release.sh
  --untested     skip these checks. Don't publish such files

It takes the environment of scripts/release.sh and scripts/package.sh.
USAGE
}

wrong_usage() {
    usage >&2
    exit 2
}

# Tests the stripped binary that users get, and the packages in FILES.
test_files() {
    local binary="$WORK/unpacked/bin/starling" steps=(release limits chaos)
    mkdir "$WORK/unpacked"
    tar --extract --file "$FILES"/starling-*.tar.gz --directory "$WORK/unpacked" --strip-components 1
    is_portable "$binary" || die "a release has to start on RHEL 9, so $FOLDER stays empty"
    # That step tests the advice for old processors, which only the default build for x86-64 gives.
    [[ "$(uname -m)" == x86_64 && -z "${RUSTFLAGS+set}" ]] || steps+=(--without processors)
    TEST_BINARY="$binary" TEST_PACKAGES="$FILES" "$ROOT/scripts/test.sh" "${steps[@]}" >&2 ||
        die "the packaged binary has failed its tests, so $FOLDER stays empty"
}

BINARY=
FOLDER=
UNTESTED=
while [[ $# -gt 0 ]]; do
    case "$1" in
        -h | --help | help) usage && exit 0 ;;
        --binary) [[ -n "${2:-}" ]] || wrong_usage; BINARY="$(realpath -m "$2")"; shift ;;
        --untested) UNTESTED=1 ;;
        -*) wrong_usage ;;
        *) [[ -z "$FOLDER" ]] || wrong_usage; FOLDER="$1" ;;
    esac
    shift
done
FOLDER="$(realpath -m "${FOLDER:-$ROOT/packages}")"
[[ -z "$(ls -A "$FOLDER" 2>/dev/null)" ]] || die "$FOLDER has files already: empty it, or name another folder"
command -v apt-get >/dev/null || die "a release includes the Debian package: build it on Debian 12"
mkdir -p "$FOLDER"
cd "$ROOT"
[[ -z "$(git status --porcelain)" ]] || say "warning: the files will have changes that are not committed" >&2

WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT
FILES="$WORK/files"

# The clients come first, because the binary takes long.
./scripts/package-clients.sh "$FILES"

if [[ -z "$BINARY" ]]; then
    BINARY="$WORK/starling"
    ./scripts/release.sh "$BINARY"
fi
./scripts/package.sh --binary "$BINARY" "$FILES" >/dev/null

version="$("$BINARY" --version | sed 's/^starling //')"
cd "$FILES"
for file in *; do
    [[ "$file" == *[-_]"${version%%-*}"[!0-9]* ]] || die "$file is not of the binary's version $version: correct its manifest"
done
sha256sum starling* >SHA256SUMS
[[ -n "$UNTESTED" ]] || test_files
mv ./* "$FOLDER"
printf '%s\n' "$FOLDER"/*
