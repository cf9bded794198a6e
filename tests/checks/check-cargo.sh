#!/usr/bin/env bash
# Uses the last commit as cargo's users do, outside the checkout: the Rust client from a crate and from git, and `cargo install`.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../scripts/lib.sh"

if [[ $# -gt 0 ]]; then
    say "Usage: tests/checks/check-cargo.sh" >&2
    exit 2
fi

# Always the same place: cargo keeps a checkout and a build for each git address.
WORK="$CARGO_TARGET_DIR/check-cargo"
rm -rf "$WORK"

# Crates of a git address and of this clone can have the same names in the target folder, and cargo never looks for changes
# in the former. Each would be taken for a fresh build of the other. So the builds of the clone's crates are set aside.
BUILDS="$CARGO_TARGET_DIR/debug/build"
mkdir -p "$BUILDS" "$WORK/set-aside"
find "$BUILDS" -maxdepth 1 -name 'starling*' -exec mv {} "$WORK/set-aside" \;

forget_builds_from_git() {
    rm -rf "$BUILDS"/starling*
}

clean_up() {
    forget_builds_from_git
    find "$WORK/set-aside" -mindepth 1 -maxdepth 1 -exec mv {} "$BUILDS" \;
    rm -rf "$WORK"
}
trap clean_up EXIT

# With the project's flags, lock file and profile, most dependencies are built already.
sed -n '/^\[profile.dev\]/,/^\[profile.release\]/p' "$ROOT/Cargo.toml" >"$WORK/profile.toml"
SHARED=(--config "$ROOT/.cargo/config.toml" --config "$WORK/profile.toml" --config "$ROOT/.cargo/checks.toml")

# A repository with one commit: cargo can't fetch from a shallow clone, and the history would take time.
mkdir "$WORK/repository"
git -C "$ROOT" archive HEAD | tar --extract --directory "$WORK/repository"
in_repository() {
    git -C "$WORK/repository" -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false "$@"
}
in_repository init --quiet
in_repository add --force .
in_repository commit --quiet --message Copy
ADDRESS="file://$WORK/repository"

# check_program SOURCE: compiles the first program of the client's README, with the client from that source.
check_program() {
    mkdir -p "$WORK/shop/src"
    cp "$ROOT/clients/rust/examples/cart.rs" "$WORK/shop/src/main.rs"
    cp "$ROOT/Cargo.lock" "$WORK/shop"
    cat >"$WORK/shop/Cargo.toml" <<TOML
[workspace]

[package]
name = "shop"
edition = "2024"

[dependencies]
starling-client = { $1 }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
TOML
    (cd "$WORK/shop" && cargo check --quiet "${SHARED[@]}")
}

heading "the client from a crate"
(cd "$WORK/repository" && cargo package --quiet --package starling-client --no-verify --target-dir "$WORK/crate")
mkdir "$WORK/client"
tar --extract --file "$WORK"/crate/package/starling-client-*.crate --directory "$WORK/client" --strip-components 1
check_program "path = \"$WORK/client\""

heading "the client from git"
check_program "git = \"$ADDRESS\""

heading "the server from git"
cd "$WORK"
forget_builds_from_git
cargo install --debug --locked --git "$ADDRESS" starling --root "$WORK/installed" --target-dir "$CARGO_TARGET_DIR" "${SHARED[@]}" 2>&1 |
    tee "$WORK/install.log"
grep -q 'Compiling.* starling-types ' "$WORK/install.log" || die "cargo has used the crates of another commit"
"$WORK/installed/bin/starling" check-config "$ROOT/config/single.toml"
