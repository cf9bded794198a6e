#!/usr/bin/env bash
# Packages a binary, boots a fresh Debian 12 without a network, and runs tests/packages/debian.sh in it. Needs root or sudo.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../scripts/lib.sh"

if [[ $# -ne 1 || ! -x "$1" ]]; then
    say "Usage: tests/checks/check-packages.sh BINARY" >&2
    exit 2
fi

ensure_packages systemd-container
WORK="$(mktemp -d)"
trap 'as_root rm -rf --one-file-system "$WORK"' EXIT
SYSTEM="$WORK/system"

PACKAGE_COMPRESSION=1 "$ROOT/scripts/release-files.sh" --binary "$1" "$WORK/packages"
[[ "$(cd "$WORK/packages" && sha256sum --check SHA256SUMS | grep -c ': OK$')" == 5 ]] || die "a release needs five files with checksums"
cp "$ROOT/tests/packages/debian.sh" "$WORK/packages"
fresh_debian "$SYSTEM"

as_root tee "$SYSTEM/etc/systemd/system/check.service" >/dev/null <<UNIT
[Unit]
SuccessAction=exit
FailureAction=exit
[Service]
Type=oneshot
WorkingDirectory=/packages
ExecStart=/bin/bash debian.sh
StandardOutput=file:/packages/log
TimeoutStartSec=10min
UNIT

as_root systemd-nspawn --quiet --directory "$SYSTEM" --private-network --register=no --keep-unit --link-journal=no \
    --bind "$WORK/packages:/packages" --console=read-only --boot systemd.unit=check.service >"$WORK/console" 2>&1 || true
if [[ ! -e "$WORK/packages/log" ]]; then
    cat "$WORK/console"
    die "Debian did not boot"
fi
as_root cat "$WORK/packages/log"
[[ -e "$WORK/packages/passed" ]] || die "the packages failed a check"
