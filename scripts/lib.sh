# shellcheck shell=bash
# Shared functions of the scripts: finding or installing build dependencies, and building.
# Source it after set -euo pipefail.

ROOT="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
readonly ROOT

# Outlives the clone, so that RocksDB is compiled once for all of them.
CACHE_DIR="${XDG_CACHE_HOME:-$HOME/.cache}/starling"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$CACHE_DIR/target}"
TOOLS_DIR="$CACHE_DIR/tools"
export PATH="/usr/lib/ccache:$TOOLS_DIR/bin:$HOME/.cargo/bin:$PATH"

# The scripts need these versions, or newer ones. Debian's packages are older. Cargo.toml has the version of Rust.
readonly GCC_VERSION=16 PYTHON_VERSION=3.15 NODE_VERSION=26 GO_VERSION=1.27
# RocksDB needs libclang for its bindings. jemalloc needs make. With ccache, all profiles share one build of RocksDB.
readonly BUILD_PACKAGES=(make clang libclang-dev ccache pkg-config curl git ca-certificates)
# The memory that a compiler needs for a large crate, or for a unit of RocksDB.
readonly JOB_MIB=2200
# The glibc version of RHEL 9, the oldest system that the packages support.
readonly OLDEST_GLIBC=2.34

say() { printf '%s\n' "$*"; }
heading() { printf '\n== %s\n' "$*"; }
die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# Prints a command so that it can be pasted into a shell.
say_command() {
    local word line='$' quote="'\\''"
    for word in "$@"; do
        [[ "$word" =~ ^[A-Za-z0-9_./:,@+-]+$ ]] || word="'${word//\'/"$quote"}'"
        line+=" $word"
    done
    printf '\n%s\n' "$line"
}

as_root() {
    if [[ $(id -u) -eq 0 ]]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo "$@"
    else
        die "'$*' needs root; run it as root, or install sudo, and start again"
    fi
}

is_installed() {
    [[ "$(dpkg-query -W -f='${db:Status-Status}' "$1" 2>/dev/null)" == installed ]]
}

has_libclang() {
    # Search the same folders as the crate that loads libclang.
    [[ -n "$(find "${LIBCLANG_PATH:-/usr/lib}" /usr/lib64 /usr/local/lib "$(llvm-config --libdir 2>/dev/null)" \
        -maxdepth 4 -name 'libclang*.so*' ! -name 'libclang-cpp*' ! -name 'libclang_rt*' -print -quit 2>/dev/null)" ]]
}

# Prints the tool of a Debian package if this system lacks it, under a name that other systems know too.
missing_tool_of() {
    local tool="$1"
    case "$1" in
        libclang-dev) has_libclang || say libclang ;;
        # Certificates come with curl. A build works without the other two.
        ca-certificates | ccache | pkg-config) ;;
        *)
            case "$1" in
                binutils) tool="strip" ;;
                chromium-driver) tool=chromedriver ;;
                dpkg-dev) tool=dpkg-shlibdeps ;;
                qemu-user) tool=qemu-x86_64 ;;
                systemd-container) tool=systemd-nspawn ;;
                iproute2) tool=ip ;;
            esac
            command -v "$tool" >/dev/null || say "$tool"
            ;;
    esac
}

# Ends the script if tools of the named Debian packages are missing.
require_tools_of() {
    local missing package
    missing="$(for package in "$@"; do missing_tool_of "$package"; done)"
    [[ -z "$missing" ]] ||
        die "this system lacks: ${missing//$'\n'/, }. It has no apt, so install them with its package manager, and start again"
}

# Installs those of the named Debian packages that are missing. Without apt, it only checks that their tools are there.
ensure_packages() {
    command -v apt-get >/dev/null || { require_tools_of "$@" && return; }
    local missing=() package
    for package in "$@"; do
        is_installed "$package" || missing+=("$package")
    done
    [[ ${#missing[@]} -eq 0 ]] && return
    say "installing: ${missing[*]}"
    as_root apt-get update -q >/dev/null
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -q --no-install-recommends "${missing[@]}" >/dev/null
}

# Finds promtool, or unpacks it from Debian's package: installing that would start a server.
ensure_promtool() {
    command -v promtool >/dev/null && return
    command -v apt-get >/dev/null || require_tools_of promtool
    say "fetching promtool into $TOOLS_DIR"
    local folder
    folder="$(mktemp -d)"
    mkdir -p "$TOOLS_DIR/bin"
    as_root apt-get update -q >/dev/null
    (cd "$folder" && apt-get download -q -o APT::Sandbox::User=root prometheus >/dev/null)
    dpkg-deb --extract "$folder"/prometheus_*.deb "$TOOLS_DIR/prometheus"
    rm -r "$folder"
    ln -sf "$TOOLS_DIR/prometheus/usr/bin/promtool" "$TOOLS_DIR/bin/promtool"
}

# Finds a server such as nginx, or unpacks it from Debian's package of that name: installing the package would start it.
ensure_server_program() {
    command -v "$1" >/dev/null && return
    command -v apt-get >/dev/null || require_tools_of "$1"
    say "fetching $1 into $TOOLS_DIR"
    local folder libraries
    folder="$(mktemp -d)"
    mkdir -p "$TOOLS_DIR/bin"
    as_root apt-get update -q >/dev/null
    (cd "$folder" && apt-get download -q -o APT::Sandbox::User=root "$1" >/dev/null)
    mapfile -t libraries < <(dpkg-deb --field "$folder"/*.deb Depends | tr ',' '\n' | awk '$1 ~ /^z?lib/ { print $1 }')
    ensure_packages "${libraries[@]}"
    dpkg-deb --extract "$folder"/*.deb "$TOOLS_DIR/$1"
    rm -r "$folder"
    ln -sf "$TOOLS_DIR/$1/usr/sbin/$1" "$TOOLS_DIR/bin/$1"
}

# Whether the first version is at least the second.
version_at_least() {
    [[ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n1)" == "$2" ]]
}

# require_version NAME WANTED COMMAND...: ends the script unless the first number that the command prints is at least WANTED.
require_version() {
    local found problem
    found="$("${@:3}" 2>/dev/null | grep -o -E '[0-9]+(\.[0-9]+)*' | sed -n 1p)" || true
    if [[ -z "$found" ]]; then
        problem="there is no working $3 on the PATH"
    elif ! version_at_least "$found" "$2"; then
        problem="$3 is version $found"
    else
        return 0
    fi
    die "this needs $1 $2 or newer, but $problem. To get it, see \"Build from source\" in docs/install.md"
}

require_gcc() { require_version GCC "$GCC_VERSION" c++ -dumpversion; }
require_python() { require_version Python "$PYTHON_VERSION" python3 --version; }
require_node() { require_version Node.js "$NODE_VERSION" node --version; }
require_go() { require_version Go "$GO_VERSION" go version; }

wanted_rust() {
    sed -n 's/^rust-version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml"
}

has_rust() {
    command -v cargo >/dev/null || return 1
    local found
    found="$(rustc --version 2>/dev/null | cut -d' ' -f2)"
    [[ -n "$found" ]] && version_at_least "$found" "$(wanted_rust)"
}

ensure_rust() {
    has_rust && return
    if [[ "$(rustup toolchain list 2>/dev/null)" == *stable-* ]] && RUSTUP_TOOLCHAIN=stable has_rust; then
        export RUSTUP_TOOLCHAIN=stable
        return
    fi
    local wanted
    wanted="$(wanted_rust)"
    say "installing Rust (at least $wanted)"
    if ! command -v rustup >/dev/null && [[ -n "$(apt-cache madison rustup 2>/dev/null)" ]]; then
        ensure_packages rustup
    fi
    if command -v rustup >/dev/null; then
        # A failure here is reported below, in one line.
        rustup toolchain install stable --profile minimal -c clippy -c rustfmt || true
        # Only for this script: the user's other projects may need the old default.
        export RUSTUP_TOOLCHAIN=stable
    else
        curl --proto '=https' --tlsv1.2 -sSf --max-time 60 https://sh.rustup.rs |
            sh -s -- -y --no-modify-path --profile minimal -c clippy -c rustfmt || true
    fi
    hash -r
    has_rust ||
        die "Rust $wanted or newer is needed and could not be installed: install it from https://rustup.rs, then run this again"
}

# memory_bounds SYSTEM: prints the available memory and the limits of the control groups, in MiB. SYSTEM has proc and sys.
memory_bounds() {
    local root="$1" controllers group file bytes
    [[ -r "$root/proc/self/cgroup" ]] || return 0
    awk '$1 == "MemAvailable:" { print int($2 / 1024) }' "$root/proc/meminfo"
    while IFS=: read -r _ controllers group; do
        case "$controllers" in
            "") file=memory.max ;;
            memory) file=memory.limit_in_bytes ;;
            *) continue ;;
        esac
        # The limits of parent groups apply too.
        group+=/
        while [[ -n "$group" ]]; do
            group="${group%/*}"
            bytes="$(cat "$root/sys/fs/cgroup/$controllers$group/$file" 2>/dev/null)" || continue
            [[ "$bytes" == max ]] || say $((bytes >> 20))
        done
    done <"$root/proc/self/cgroup"
}

# choose_jobs SYSTEM: limits cargo's jobs if the memory is too small for one on each core.
choose_jobs() {
    local mib jobs
    mib="$(memory_bounds "$1" | sort -n | sed -n 1p)"
    [[ -z "${CARGO_BUILD_JOBS:-}" && -n "$mib" ]] || return 0
    jobs=$((mib < JOB_MIB ? 1 : mib / JOB_MIB))
    [[ $jobs -lt $(nproc) ]] || return 0
    export CARGO_BUILD_JOBS="$jobs"
    say "$mib MiB of memory are free, so builds use $jobs of $(nproc) cores; CARGO_BUILD_JOBS overrides that"
}

ensure_build_tools() {
    require_gcc
    # The linker would report this only at the end of the build.
    [[ -f "$(c++ -print-file-name=libstdc++.a)" ]] || die "GCC lacks libstdc++.a: install it. Fedora and RHEL call the package libstdc++-static"
    require_python
    ensure_packages "${BUILD_PACKAGES[@]}"
    ensure_rust
    choose_jobs /
}

# fresh_debian FOLDER: makes a root file system of Debian 12 with systemd and curl, which belongs to root.
fresh_debian() {
    local archive="$CACHE_DIR/debian-12.tar"
    if [[ -s "$archive" ]]; then
        as_root mkdir -p "$1"
        as_root tar --extract --numeric-owner --file "$archive" --directory "$1"
        return
    fi
    ensure_packages debootstrap
    say "installing Debian 12 into a folder; this takes a minute, once"
    # Use a separate mount namespace, so that a failure leaves no mounts behind.
    as_root unshare --mount debootstrap --variant=minbase --include=systemd,dbus,curl bookworm "$1" >/dev/null
    mkdir -p "$CACHE_DIR"
    as_root tar --create --numeric-owner --exclude '*.deb' --directory "$1" . >"$archive.new"
    mv "$archive.new" "$archive"
}

# build PROFILE: builds the binary and sets BINARY to its path.
build() {
    local profile="$1" folder="$1" flags=()
    if [[ "$profile" == dev ]]; then folder=debug; else flags=(--profile "$profile"); fi
    if [[ -z "$(find "$CARGO_TARGET_DIR/$folder/build" -name 'librocksdb.a' -print -quit 2>/dev/null)" ]]; then
        say "the first build takes minutes (README.md has the time); later ones are quick"
    fi
    flags+=(--message-format json-render-diagnostics --config "term.progress.when='never'")
    (cd "$ROOT" && cargo build --locked "${flags[@]}" --package starling --bin starling) | "$ROOT/scripts/build_progress.py"
    # shellcheck disable=SC2034 # for the script that sources this
    BINARY="$CARGO_TARGET_DIR/$folder/starling"
}

# is_portable BINARY: whether the binary starts on RHEL 9. If not, it prints the reasons.
is_portable() {
    local headers glibc status=0
    headers="$(objdump -p "$1")" || die "can't read the headers of $1"
    glibc="$(sed -n 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/; s/.* GLIBC_\([0-9.]*\)$/\1/p' <<<"$headers" | sort -V | tail -n1)"
    if ! version_at_least "$OLDEST_GLIBC" "$glibc"; then
        say "warning: this binary needs glibc $glibc, so it does not start on RHEL 9, which has $OLDEST_GLIBC." \
            "Build it with the GCC of \"Build from source\" in docs/install.md" >&2
        status=1
    fi
    if grep -q 'NEEDED *libstdc++' <<<"$headers"; then
        say "warning: this binary needs a shared libstdc++, so it may not start on older systems. Build it in a clone" >&2
        status=1
    fi
    return $status
}

# Fetches a URL of a local node; fails on any status but success.
fetch() {
    curl --noproxy '*' -sSf --max-time 10 "$@"
}
