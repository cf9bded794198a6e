#!/usr/bin/env bash
# Makes a Debian package and a tarball with the same files.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

usage() {
    cat <<USAGE
Usage: scripts/package.sh [--binary FILE] [FOLDER]

Writes starling_VERSION_ARCH.deb and starling-VERSION-linux-ARCH.tar.gz into FOLDER (packages/ in the clone).
On a system without apt, it writes only the tarball. It warns if the binary needs a glibc newer than $OLDEST_GLIBC, or a shared libstdc++.

  --binary FILE  package this binary, such as that of scripts/release.sh. Default: build one with the profile "dist"

Environment: PACKAGE_COMPRESSION (9), from 1, the quickest, to 9, the smallest. PACKAGE_MAINTAINER ("Name <address>").
USAGE
}

wrong_usage() {
    usage >&2
    exit 2
}

BINARY=
FOLDER=
LEVEL="${PACKAGE_COMPRESSION:-9}"
MAINTAINER="${PACKAGE_MAINTAINER:-The Starling authors <starling@localhost>}"
while [[ $# -gt 0 ]]; do
    case "$1" in
        -h | --help | help) usage; exit 0 ;;
        --binary) [[ -n "${2:-}" ]] || wrong_usage; BINARY="$2"; shift ;;
        -*) wrong_usage ;;
        *) [[ -z "$FOLDER" ]] || wrong_usage; FOLDER="$1" ;;
    esac
    shift
done
FOLDER="${FOLDER:-$ROOT/packages}"
[[ "$LEVEL" == [1-9] ]] || die "PACKAGE_COMPRESSION is $LEVEL: use 1 to 9"

# lay_out PREFIX: the files below /usr, or /usr/local.
lay_out() {
    local share="$1/share" docs="$1/share/doc/starling"
    mkdir -p "$1/bin" "$docs" "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    # The symbols stay, so that backtraces and profiles have names.
    strip --strip-debug -o "$1/bin/starling" "$BINARY"
    # conda-forge's GCC adds its own folder to the search path. On other machines, anybody might put libraries there.
    patchelf --remove-rpath "$1/bin/starling"
    chmod 0755 "$1/bin/starling"
    install -D -m 0644 -t "$1/lib/systemd/system" "$ROOT"/deploy/systemd/{starling,starling-history}.service
    "$BINARY" completions bash >"$share/bash-completion/completions/starling"
    "$BINARY" completions zsh >"$share/zsh/vendor-completions/_starling"
    "$BINARY" completions fish >"$share/fish/vendor_completions.d/starling.fish"
    "$BINARY" man "$share/man/man1"
    gzip -9n "$share"/man/man1/*.1
    (cd "$ROOT" && cp -r --parents --no-preserve=mode \
        README.md CHANGELOG.md SECURITY.md docs config deploy/{prometheus,grafana} "$docs")
    install -m 0644 "$ROOT/LICENSE" "$docs/copyright"
    python3 "$ROOT/scripts/notices.py" >"$docs/THIRD-PARTY-NOTICES"
    install -m 0644 -t "$docs" "$ROOT"/deploy/systemd/{starling.toml,history.env}
}

make_tarball() {
    local name
    name="starling-$VERSION-linux-$(uname -m)"
    tar --create --directory "$TREE" --transform "s,^usr,$name," --owner 0 --group 0 --sort name usr |
        gzip "-${LEVEL}n" >"$WORK/$name.tar.gz"
    publish "$name.tar.gz"
}

# The packages with the libraries that the binary needs.
libraries() {
    # The tool insists on this file, but needs nothing from it.
    install -D /dev/null "$WORK/debian/control"
    # Debian's folder comes first, because this machine may load the libraries of another GCC, which belong to no package.
    (cd "$WORK" && dpkg-shlibdeps -O "-l/usr/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH)" "$TREE/usr/bin/starling") | sed 's/^shlibs:Depends=//'
}

# changelog VERSION: the file that Debian's policy requires. The changes themselves are in CHANGELOG.md.
changelog() {
    printf 'starling (%s) stable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' \
        "$1" "$MAINTAINER" "$(date --rfc-email --utc --reference "$BINARY")"
}

make_deb() {
    # In Debian's versions, 1.0~rc1 comes before 1.0.
    local version="${VERSION//-/\~}" architecture needed size name
    changelog "$version" | gzip -9n >"$TREE/usr/share/doc/starling/changelog.gz"
    architecture="$(dpkg --print-architecture)"
    install -D -m 0644 "$ROOT/deploy/systemd/starling.toml" "$TREE/etc/starling/starling.toml"
    # This file may get keys for S3. systemd reads it as root.
    install -m 0600 "$ROOT/deploy/systemd/history.env" "$TREE/etc/starling/history.env"
    size="$(du -sk "$TREE" | cut -f1)"
    install -D -m 0755 -t "$TREE/DEBIAN" "$ROOT"/deploy/debian/{postinst,prerm,postrm}
    install -m 0644 -t "$TREE/DEBIAN" "$ROOT/deploy/debian/conffiles"
    needed="$(libraries)"
    sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" -e "s/@SIZE@/$size/" \
        -e "s/@LIBRARIES@/$needed/" "$ROOT/deploy/debian/control" |
        MAINTAINER="$MAINTAINER" awk '$2 == "@MAINTAINER@" { $2 = ENVIRON["MAINTAINER"] } 1' >"$TREE/DEBIAN/control"
    (cd "$TREE" && find usr -type f -exec md5sum {} + | sort -k2 >DEBIAN/md5sums)
    name="starling_${VERSION}_$architecture.deb"
    dpkg-deb --build --root-owner-group -Zgzip "-z$LEVEL" "$TREE" "$WORK/$name" >/dev/null
    publish "$name"
}

publish() {
    mv "$WORK/$1" "$FOLDER/$1"
    say "$FOLDER/$1"
}

if [[ -z "$BINARY" ]]; then
    ensure_build_tools
    build dist
fi
BINARY="$(realpath -m "$BINARY")"
VERSION="$("$BINARY" --version </dev/null 2>/dev/null | sed -n 's/^starling //p')" || true
[[ -n "$VERSION" ]] || die "$BINARY is not a binary of starling that runs on this machine"
require_python
ensure_packages binutils patchelf
ensure_rust

mkdir -p "$FOLDER"
umask 022
WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT
TREE="$WORK/starling"

is_portable "$BINARY" || true
lay_out "$TREE/usr"
make_tarball
if command -v apt-get >/dev/null; then
    ensure_packages dpkg-dev
    make_deb
else
    say "this system has no apt, so there is no Debian package" >&2
fi
