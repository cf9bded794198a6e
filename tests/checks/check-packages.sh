#!/usr/bin/env bash
# Packages a binary, boots a fresh Debian 12 without a network, and runs tests/packages/debian.sh in it. Needs root or sudo.
# If TEST_PACKAGES names a folder with the files of a release, it tests those instead. scripts/release-files.sh sets it.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../scripts/lib.sh"

if [[ $# -ne 1 || ! -x "$1" ]]; then
    say "Usage: tests/checks/check-packages.sh BINARY" >&2
    exit 2
fi

ensure_packages patchelf systemd-container
WORK="$(mktemp -d)"
trap 'as_root rm -rf --one-file-system "$WORK"' EXIT
SYSTEM="$WORK/system"

if [[ -n "${TEST_PACKAGES:-}" ]]; then
    cp -r "$TEST_PACKAGES" "$WORK/packages"
else
    PACKAGE_COMPRESSION=1 "$ROOT/scripts/release-files.sh" --untested --binary "$1" "$WORK/packages"
fi
[[ "$(cd "$WORK/packages" && sha256sum --check SHA256SUMS | grep -c ': OK$')" == 5 ]] || die "a release needs five files with checksums"

FILES="$WORK/unpacked"
mkdir -p "$FILES"/{tarball,npm,crate}
dpkg-deb --extract "$WORK"/packages/*.deb "$FILES/deb"
tar --extract --file "$WORK"/packages/*.tar.gz --directory "$FILES/tarball" --strip-components 1
tar --extract --file "$WORK"/packages/*.tgz --directory "$FILES/npm" --strip-components 1
tar --extract --file "$WORK"/packages/*.crate --directory "$FILES/crate" --strip-components 1
python3 -m zipfile --extract "$WORK"/packages/*.whl "$FILES/wheel"
cmp "$FILES"/{deb/usr,tarball}/bin/starling || die "the Debian package and the tarball have different binaries"
[[ -z "$(patchelf --print-rpath "$FILES/tarball/bin/starling")" ]] || die "the binary searches a folder of this machine for libraries"
for notices in "$FILES"/{deb/usr,tarball}/share/doc/starling/THIRD-PARTY-NOTICES; do
    grep -q '^  RocksDB ' "$notices" || die "$notices lacks RocksDB"
done
for licence in "$FILES"/{npm,crate,wheel/*.dist-info/licenses}/LICENSE; do
    cmp "$ROOT/LICENSE" "$licence" || die "each client needs a copy of LICENSE in its folder"
done
for readme in "$FILES"/{npm/README.md,crate/README.md,wheel/*.dist-info/METADATA}; do
    [[ "$(cat "$readme")" == *'# Starling for '* && "$(cat "$readme")" != *'](../'* ]] || die "$readme is missing, or has dead links"
done
rm -r "$FILES"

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
