#!/usr/bin/env bash
# Makes the Python wheel, the npm tarball and the Rust client's crate, for scripts/release-files.sh.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

if [[ $# -ne 1 || "$1" == -* ]]; then
    say "Usage: scripts/package-clients.sh FOLDER" >&2
    exit 2
fi
require_node
require_python
ensure_rust

mkdir -p "$1"
FOLDER="$(realpath "$1")"
WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT

# The packages are made from a copy, whose READMEs are changed. Cargo needs the whole workspace.
mkdir "$WORK/source"
git -C "$ROOT" ls-files -z --cached --others --exclude-standard |
    tar --create --ignore-failed-read --null --directory "$ROOT" --files-from - | tar --extract --directory "$WORK/source"
cd "$WORK/source"

# Relative links lead nowhere in a registry or an installed package. They become the names of the manual's pages.
sed -i -E \
    -e 's,\[([^]]*)\]\(\.\./\.\./README\.md\),\1,g' \
    -e "s,\\[([^]]*)\\]\\(\\.\\./\\.\\./(docs/[^)]*)\\),\\1 (\`\\2\`),g" clients/{python,rust,typescript}/README.md
if grep -nP '\]\((?!#|https?:)' clients/{python,rust,typescript}/README.md >&2; then
    die "these links would be dead in the packages: link only to docs/, and keep each link on one line"
fi

python3 -m venv "$WORK/venv"
"$WORK/venv/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$FOLDER" ./clients/python
npm pack --silent --pack-destination "$FOLDER" ./clients/typescript >/dev/null
cargo package --quiet --locked --allow-dirty --no-verify --package starling-client --target-dir "$WORK/crate"
cp "$WORK"/crate/package/*.crate "$FOLDER"
