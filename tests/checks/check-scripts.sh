#!/usr/bin/env bash
# Checks how scripts/test.sh and .ci/run choose and report steps, what scripts/lib.sh does on a system without apt,
# and how the release scripts link and test a binary.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT

# expect CODE PATTERN COMMAND...: the command has to end with this code, and its output has to match.
expect() {
    local status=0 output
    output="$("${@:3}" 2>&1)" || status=$?
    # shellcheck disable=SC2053 # a pattern
    [[ $status -eq $1 && "$output" == $2 ]] || die "'${*:3}' ended with $status, not $1, or did not print '$2': $output"
}

words=('*' 'http://a/b?c=d&e' "Ada's flock" '' plain)
pasted="$(say_command printf '<%s>' "${words[@]}")"
[[ "$(bash -c "${pasted#*\$ }")" == "$(printf '<%s>' "${words[@]}")" ]] || die "this command can't be pasted: $pasted"

# The default toolchain is too old. `stable` is installed once, and nothing else is asked of rustup.
# shellcheck disable=SC2317 # ensure_rust calls these
with_old_rust() {
    unset RUSTUP_TOOLCHAIN
    cargo() { :; }
    rustc() { if [[ "${RUSTUP_TOOLCHAIN:-}" == stable ]]; then say "rustc $(wanted_rust).0"; else say "rustc 1.63.0"; fi; }
    rustup() {
        case "$1 $2" in
            "toolchain list") cat "$WORK/toolchains" ;;
            "toolchain install") say stable-host >"$WORK/toolchains" ;;
            *) say "unexpected: rustup $*" ;;
        esac
    }
    ensure_rust
    has_rust
}
expect 0 "installing Rust (at least $(wanted_rust))" with_old_rust
expect 0 '' with_old_rust

# Versions are compared as numbers, whatever text is around them.
expect 0 '' require_version Go 1.27 echo 'go version go1.27.5 linux/amd64'
expect 0 '' require_version Rust 1.99 echo 1.100
expect 1 '*needs Python 3.15 or newer, but echo is version 3.9.2.*' require_version Python 3.15 echo 'Python 3.9.2'
expect 1 '*needs Node.js 26 or newer, but there is no working missing-node on the PATH*' require_version Node.js 26 missing-node

# jobs_with AVAILABLE_MIB GROUP FILE LIMIT: the jobs on a machine with 8 cores, and this file of a control group.
# shellcheck disable=SC2317 # choose_jobs calls nproc
jobs_with() {
    local root
    root="$(mktemp -d -p "$WORK")"
    mkdir -p "$root/proc/self" "$root/sys/fs/cgroup/$(dirname "$3")"
    say "MemAvailable: $(($1 * 1024)) kB" >"$root/proc/meminfo"
    say "$2" >"$root/proc/self/cgroup"
    say "$4" >"$root/sys/fs/cgroup/$3"
    nproc() { say 8; }
    choose_jobs "$root" >/dev/null
    say "${CARGO_BUILD_JOBS:-all}"
}
unset CARGO_BUILD_JOBS
expect 0 all jobs_with 32000 0::/a a/memory.max max
expect 0 3 jobs_with 8000 0::/a a/memory.max max
expect 0 1 jobs_with 900 0::/ memory.max $((4 << 30))
expect 0 1 jobs_with 32000 0::/a/b a/memory.max $((4 << 30))
expect 0 1 jobs_with 32000 4:memory:/docker/id memory/memory.limit_in_bytes $((4 << 30))
CARGO_BUILD_JOBS=7 expect 0 7 jobs_with 900 0::/ memory.max max

# With Git's setting for Windows, a checkout still has the bytes of the repository.
git -C "$ROOT" -c core.autocrlf=true checkout-index --all --prefix "$WORK/windows/"
git -C "$ROOT" -c core.autocrlf=false checkout-index --all --prefix "$WORK/linux/"
expect 0 '' diff --recursive --brief "$WORK"/{windows,linux}
rm -r "$WORK"/{windows,linux}

# release_with HEADERS TEST_STATUS ARGUMENT...: runs a copy of release-files.sh that builds nothing, and lists its folder.
# HEADERS is the output of objdump for the binary.
release_with() {
    local copy status=0
    copy="$(mktemp -d -p "$WORK")"
    mkdir -p "$copy"/{scripts,starling/bin}
    git init --quiet "$copy"
    cp "$ROOT"/scripts/{release-files,lib}.sh "$copy/scripts"
    say "apt-get() { :; }; objdump() { say '$1'; }" >>"$copy/scripts/lib.sh"
    say 'echo starling 1.0.0' >"$copy/starling/bin/starling"
    say "mkdir \$1" >"$copy/scripts/package-clients.sh"
    say "tar -czf \$3/starling-1.0.0-linux.tar.gz starling" >"$copy/scripts/package.sh"
    say "echo \"tested \$TEST_BINARY and \$(ls \$TEST_PACKAGES/*.gz): \$*\"; exit $2" >"$copy/scripts/test.sh"
    chmod +x "$copy"/scripts/* "$copy/starling/bin/starling"
    "$copy/scripts/release-files.sh" --binary "$copy/starling/bin/starling" "${@:3}" || status=$?
    say "files: $(find "$copy/packages" -type f | wc -l)"
    return $status
}
expect 0 '*tested */unpacked/bin/starling and *.tar.gz: release limits chaos*files: 2' release_with ' GLIBC_2.34' 0
RUSTFLAGS="" expect 0 '*chaos --without processors*files: 2' release_with ' GLIBC_2.4' 0
expect 1 '*has failed its tests*files: 0' release_with ' GLIBC_2.34' 1
expect 1 '*needs glibc 2.35*files: 0' release_with ' GLIBC_2.35' 0
expect 1 '*needs a shared libstdc++*files: 0' release_with ' NEEDED libstdc++.so.6' 0
expect 0 '*files: 2' release_with ' NEEDED libstdc++.so.6' 1 --untested

# A copy of release.sh, whose cargo only prints RUSTFLAGS.
mkdir -p "$WORK/guided/scripts"
cp "$ROOT"/scripts/{release,lib}.sh "$WORK/guided/scripts"
ln -s "$(type -P true)" "$WORK/guided/scripts/training-load.sh"
say "CACHE_DIR=$WORK/guided; ensure_build_tools() { :; }; rustc() { :; }; cargo() { printenv RUSTFLAGS; }" >>"$WORK/guided/scripts/lib.sh"
expect 0 '*-Cprofile-generate=*-Cprofile-use=*' env RUSTFLAGS= LLVM_PROFDATA="$(type -P true)" "$WORK/guided/scripts/release.sh"
rm -rf "$WORK"/{guided,tmp.*}

# A copy of test.sh, with steps that take no time.
mkdir -p "$WORK/scripts" "$WORK/tests/checks"
cp "$ROOT"/scripts/{test,lib}.sh "$WORK/scripts"
cat >"$WORK/tests/checks/steps.sh" <<'STEPS'
STEPS="\
first  quick,default  passes
second default        passes
broken slow           fails halfway
last   slow           passes
packed release        is no part of full
remote online         is no part of full"
step_first() { say "        PASS [   2.500s] (1/2) crate long_test" >>"$TEST_LOG"; }
step_second() { say "test short_test ... ok <0.300s>" >>"$TEST_LOG"; }
step_broken() { false; say "went on"; }
step_last() { :; }
step_packed() { :; }
STEPS
TEST="$WORK/scripts/test.sh"
expect 0 '*2.5 s*long_test*0.3 s*short_test*first*passed*second*passed*all steps passed*' "$TEST"
expect 0 $'*== summary\nfirst  *passed * s\nall steps passed*' "$TEST" quick first
expect 1 $'*== broken\nerror: the step broken has failed\n\n== last*broken*FAILED*last*passed*failed: broken' "$TEST" full
expect 0 $'*== summary\npacked  *passed * s\nall steps passed*' "$TEST" release
expect 0 '*broken*left out*Left out: broken' "$TEST" slow --without broken
expect 0 '*Left out: second broken' "$TEST" --without=broken,second full
expect 2 "*no size or step 'fast'*" "$TEST" fast
expect 2 "*no step 'slow'*" "$TEST" full --without slow
expect 2 "*no step ''*" "$TEST" --without ,first
expect 2 "*no size or step 'quick,default'*" "$TEST" quick,default
expect 2 '*leaves no step*' "$TEST" first --without first

# shellcheck source=tests/checks/steps.sh
source "$ROOT/tests/checks/steps.sh"
expect 0 "$(compgen -A function step_ | sed 's/^step_//; s/_/-/g' | sort)" sort <(cut -d' ' -f1 <<<"$STEPS")

# A copy of .ci/run that builds nothing. It has the real names of the steps, and only the step in BROKEN fails.
cp -r "$ROOT/.ci" "$WORK"
printf '%s() { :; }\n' ensure_packages ensure_build_tools cargo build >>"$WORK/scripts/lib.sh"
{
    declare -p STEPS
    for step in $(compgen -A function step_); do
        say "$step() { say 'output of $step'; [[ step_\$BROKEN != $step ]]; }"
    done
} >"$WORK/tests/checks/steps.sh"
in_copy() {
    git -C "$WORK" -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false "$@"
}
in_copy init --quiet
in_copy add .
in_copy commit --quiet --message Copy
export XDG_CACHE_HOME="$WORK/cache" CARGO_TARGET_DIR="$WORK/target" BROKEN=
expect 0 '*all checks passed*' "$WORK/.ci/run"
for step in lints proxies browser chaos; do
    expect 1 "*== shipped*== failed in*output of step_$step*the step $step has failed*" env BROKEN="$step" "$WORK/.ci/run"
done
expect 1 $'*== summary\nchaos  *FAILED*' env BROKEN=chaos "$WORK/.ci/run" chaos

# The next run has exactly the files of the last commit. Unchanged files keep their dates.
CHECKOUT="$XDG_CACHE_HOME/starling/ci/checkout"
touch "$WORK/before" "$CHECKOUT/left-behind"
say 'exit 3' | tee -a "$WORK/scripts/test.sh" >"$CHECKOUT/scripts/test.sh"
say '*' >"$WORK/.gitignore"
in_copy add --force .gitignore
in_copy commit --quiet --message 'Ignore all other files'
expect 0 '*all steps passed*' "$WORK/.ci/run" format
expect 0 '' git -C "$CHECKOUT" status --porcelain --ignored
expect 0 "$(in_copy rev-parse HEAD)" git -C "$CHECKOUT" rev-parse HEAD
expect 0 '' find "$CHECKOUT/.ci" -type f -newer "$WORK/before"

# A run keeps the dependencies, and the crates of earlier runs. It forgets the crates that another clone may have built.
# Cargo itself builds them here, because the layout of its target folder can change.
for crate in starling starling-kept tokio; do
    cargo new --quiet --lib --vcs none "$WORK/crates/$crate"
done
# Builds the crates, and prints those that cargo had to compile.
compiled() {
    for crate in starling starling-kept tokio; do
        (cd "$WORK/crates/$crate" && cargo build --color never 2>&1) | awk '$1 == "Compiling" { print $2 }'
    done
}
expect 0 $'starling\nstarling-kept\ntokio' compiled
touch "$CARGO_TARGET_DIR/last-ci-run" "$WORK/crates"/{starling,tokio}/src/lib.rs
expect 0 $'starling\ntokio' compiled
expect 0 '*all steps passed*' "$WORK/.ci/run" format
expect 0 starling compiled
rm "$CARGO_TARGET_DIR/last-ci-run"
expect 0 '*all steps passed*' "$WORK/.ci/run" format
expect 0 $'starling\nstarling-kept' compiled

mkdir "$WORK/bin"
ln -s "$(type -P true)" "$WORK/bin/strip"
without_apt() { PATH="$WORK/bin" ensure_packages "$@"; }
expect 0 '' without_apt binutils ca-certificates
expect 1 '*lacks: make, git. It has no apt*' without_apt binutils make ccache git
