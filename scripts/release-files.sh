#!/usr/bin/env bash
# Builds all files that a release uploads, with their checksums.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

usage() {
    cat <<USAGE
Usage: scripts/release-files.sh [--binary FILE] [FOLDER]

Writes the Debian package, the tarball, the Python wheel, the npm tarball, the Rust client's crate and SHA256SUMS into
FOLDER (packages/ in the clone), which has to be empty. It needs npm, and publishes nothing: see CONTRIBUTING.md.

  --binary FILE  package this binary. Default: build one with scripts/release.sh

It takes the environment of scripts/release.sh and scripts/package.sh.
USAGE
}

BINARY=
case "${1:-}" in
    -h | --help | help) usage && exit 0 ;;
    --binary) [[ -z "${2:-}" ]] || { BINARY="$(realpath -m "$2")" && shift 2; } ;;
esac
[[ $# -le 1 && "${1:-}" != -* ]] || { usage >&2 && exit 2; }
FOLDER="$(realpath -m "${1:-$ROOT/packages}")"
[[ -z "$(ls -A "$FOLDER" 2>/dev/null)" ]] || die "$FOLDER has files already: empty it, or name another folder"
command -v npm >/dev/null || die "the TypeScript client needs npm: install Node.js 20 or newer"
python3 -c 'import ensurepip' 2>/dev/null || ensure_packages python3 python3-venv
ensure_rust
mkdir -p "$FOLDER"
cd "$ROOT"
[[ -z "$(git status --porcelain)" ]] || say "warning: the files will have changes that are not committed" >&2

WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT
FILES="$WORK/files"

# The clients come first, because the binary takes long.
python3 -m venv "$WORK/venv"
"$WORK/venv/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$FILES" ./clients/python
npm pack --silent --pack-destination "$FILES" ./clients/typescript >/dev/null
cargo package --quiet --locked --allow-dirty --no-verify --package starling-client --target-dir "$WORK/crate"
cp "$WORK"/crate/package/*.crate "$FILES"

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
mv ./* "$FOLDER"
printf '%s\n' "$FOLDER"/*
