# shellcheck shell=bash
# The steps of scripts/test.sh. Each is a function step_NAME that installs and builds what it needs, so that it can run alone.
# test.sh provides WORK, a folder for the run, and TEST_LOG, from which it takes the times of tests.
set -euo pipefail

# The name, the sizes that have the step, and what it checks.
# shellcheck disable=SC2034 # for test.sh
readonly STEPS="\
format             quick,slow     the format of the Rust code
quick-lints        quick          clippy on the crates without RocksDB
quick-tests        quick          the tests of those crates, except a few long ones
quick-seeds        quick          a few seeds of the simulator
short-tests        default        the Rust tests, except the simulator's and a few long ones
few-seeds          default        a few seeds of every family of the simulator
tests              by-name        short-tests and long-tests
lints              slow           clippy on all crates
scripts            slow           the shell and Python scripts
workflow           slow           the hosted workflow
long-tests         slow           the Rust tests that mostly wait, or play many rounds
full-disks         slow           the Rust tests that mount a small disk
python             slow           the Python client
pages              slow           the commands and the references of the manual, on a cluster of the release build
book               slow           the manual as a book: its links, pictures and order
simulator          slow           the simulator's determinism, planted bugs and parsers
seeds              slow           the seeds of this commit in every family, and those that once failed
advisories         online         the known vulnerabilities of dependencies
shipped            slow           clippy and rustdoc on the code without the simulator
licenses           slow           the licences and sources of dependencies
determinism        slow           the simulator's determinism, with more seeds
openapi            slow           openapi.json, and a client that is generated from it
monitoring         slow           the metrics, the alerts and the dashboard, in the release build
upgrade            slow           an upgrade under load
chaos              slow           the scenarios of scripts/chaos.sh, random faults, and that stale reads and lost writes are found
typescript         slow           the TypeScript client
python-cluster     slow           the Python client against real nodes
typescript-cluster slow           the TypeScript client against real nodes
rust-cluster       slow           the Rust client against real nodes
django             slow           the adapters for Django, from a wheel: Django's own tests, and an application while nodes die
express            slow           the stores for Express, Fastify and Keyv, from a tarball: the same with Keyv's own tests
patterns           slow           the programs of docs/patterns.md, while nodes die
go                 slow           the Go program of docs/client-authors.md, against real nodes
proxies            slow           the configurations of docs/proxies.md, with nginx and HAProxy
s3                 slow           backups in S3
instructions       slow           the instructions of a GET, a PUT and batches, in the release build
limits             slow           the limits of docs/limits.md in pairs, on a node with 512 MiB, in the release build
browser            slow           the web UI, and pages that use the TypeScript client
macos              release        that the compiler accepts all crates for macOS, and only with RocksDB's full syncs
processors         release        the binary on old x86-64 processors
packages           release        the files of a release, and the Debian package and the tarball in a fresh Debian 12
container          release        the image from the tarball, Compose, and the commands inside containers
kubernetes         release        rollouts and drains of deploy/kubernetes, with a real control plane and real nodes
cargo-install      release        cargo install, and the Rust client from a crate and from git"

readonly CHECKS="$ROOT/tests/checks" VENV="$TOOLS_DIR/python-$PYTHON_VERSION"

# Cargo builds dependencies again for each set of features. So the steps that run tests select one of these two sets of packages.
readonly ALL_CRATES=(--locked --workspace --features starling/sim)
readonly QUICK_CRATES=(--locked --workspace --exclude starling --exclude starling-backup --exclude starling-cli --exclude starling-server --exclude starling-rocks)
# All steps of `default` and `slow` share this build, except those that need an optimised simulator.
readonly TEST_BUILD=("${ALL_CRATES[@]}" --config "$ROOT/.cargo/checks.toml")
readonly SIMULATOR_BUILD=("${TEST_BUILD[@]}" --config "$ROOT/.cargo/simulator.toml" --test simulator)
# Unlike `-D warnings`, this also covers cargo's own warnings, such as that of an unused dependency.
readonly NO_WARNINGS=(--config 'build.warnings="deny"')

# `quick` and `default` leave these to the step `long-tests`.
readonly LONG_TESTS=(
    # These mostly wait, for about half a minute or more.
    one_replica_of_three_is_not_enough_for_a_comparison
    network_faults_affect_the_named_links_until_they_are_healed
    a_sick_node_stays_sick_until_it_is_healed_or_stopped
    a_second_follower_takes_over_from_one_that_hangs
    a_seeded_history_agrees_with_its_model
    the_model_of_a_history_finds_the_planted_bugs
    after_a_cut_with_dying_nodes_sites_are_equal_counters_exact_and_deletions_purged
    a_wrong_ttl_is_undone_after_it_has_ended
    writes_that_an_undo_or_a_restore_has_not_seen_win
    an_empty_node_with_the_name_of_a_new_cluster_joins_only_that_cluster
    a_recovery_takes_each_bucket_from_its_newest_source
    the_manual_works_on_dev_sites_and_a_restart_keeps_their_state
    no_moment_after_a_damaged_or_missing_file_is_used
    # These play an hour of virtual time, or many rounds.
    fifty_random_moments_are_right_after_kills_and_the_loss_of_the_cluster
    a_bucket_that_moves_keeps_its_expiry_dates
    only_uncounted_hints_are_dropped_for_age
    a_long_repair_does_not_keep_other_replicas_from_being_compared
    a_thousand_unclean_restarts_leave_tokens_within_their_bound
    deleted_keys_are_gone_for_good_once_all_replicas_agree_and_not_before
    expired_keys_are_purged_and_leave_nothing_behind
    lost_and_damaged_digests_are_rebuilt
    one_of_two_concurrent_transitions_is_decided_and_its_caller_is_told
    expired_values_are_purged_while_disks_are_full
)

# ---- Helpers

ensure_rust_component() {
    cargo "$1" --version >/dev/null 2>&1 || rustup component add "$2"
}

# The crates without RocksDB need only a C compiler.
ensure_quick_tools() {
    require_gcc
    ensure_packages curl git ca-certificates
    ensure_rust
    choose_jobs /
}

ensure_namespaces() {
    unshare --map-root-user --mount true 2>/dev/null ||
        die "this step needs a machine that allows containers: leave it out with --without"
}

ensure_root_namespaces() {
    (as_root unshare --mount --net --pid --fork true) 2>/dev/null ||
        die "this step needs root or sudo, and a machine that allows containers: leave it out with --without"
}

# ensure_venv FOLDER PIP_ARGUMENT...
ensure_venv() {
    if [[ ! -x "$1/bin/pip" ]]; then
        require_python
        python3 -m venv --clear "$1"
    fi
    "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
}

ensure_python_tools() {
    ensure_venv "$VENV" mypy openapi-python-client openapi-spec-validator prometheus-client ruamel.yaml ruff selenium
}

# Sets CLIENT_VENV.
ensure_python_client() {
    CLIENT_VENV="$VENV-client"
    ensure_venv "$CLIENT_VENV" --editable "$ROOT/clients/python[test]"
}

ensure_typescript_client() {
    require_node
    (cd clients/typescript && npm ci --no-audit --no-fund)
}

# install_from_conda_forge PROGRAM SPECIFICATION...: fails without micromamba.
install_from_conda_forge() {
    command -v micromamba >/dev/null || return 1
    say "installing $1 into $TOOLS_DIR"
    rm -rf "${TOOLS_DIR:?}/$1"
    timeout 300 micromamba create --yes --quiet --prefix "$TOOLS_DIR/$1" --channel conda-forge "${@:2}" || return 1
    mkdir -p "$TOOLS_DIR/bin"
    ln -sf "$TOOLS_DIR/$1/bin/$1" "$TOOLS_DIR/bin/$1"
    hash -r
}

ensure_cargo_deny() {
    ensure_quick_tools
    # Compiling cargo-deny takes minutes. A target folder of its own leaves the project's as it is.
    command -v cargo-deny >/dev/null || install_from_conda_forge cargo-deny cargo-deny ||
        CARGO_TARGET_DIR="$CACHE_DIR/tools-target" cargo install cargo-deny --locked --root "$TOOLS_DIR"
}

# Sets CLUSTER_BINARY to TEST_BINARY. Without that, it builds the binary that the Rust tests use.
build_binary() {
    export CLUSTER_BINARY="${TEST_BINARY:-$CARGO_TARGET_DIR/debug/starling}"
    [[ -z "${TEST_BINARY:-}" ]] || return 0
    ensure_build_tools
    cargo test "${TEST_BUILD[@]}" --no-run --quiet --test e2e
}

# Sets TEST_BINARY to the release build, unless it is set. Unoptimised nodes are too slow for the loads of some steps.
use_release_binary() {
    [[ -z "${TEST_BINARY:-}" ]] || return 0
    ensure_build_tools
    build release
    TEST_BINARY="$BINARY"
}

# Starts three nodes, and sets NODE to the first. test.sh stops them after the step.
start_cluster() {
    build_binary
    ./scripts/cluster.sh up 3
    NODE="http://127.0.0.1:$CLUSTER_BASE_PORT"
}

# lint CARGO_ARGUMENT...
lint() {
    ensure_rust_component clippy clippy
    cargo clippy "${NO_WARNINGS[@]}" "$@" --all-targets
    # `--all-targets` leaves out a test that runs only by name.
    cargo clippy "${NO_WARNINGS[@]}" "$@" --test simulator
}

# Runs the commands of the tested pages on the cluster.
run_pages() {
    local page wrong=()
    for page in README.md docs/{tour,documents,indexes,sessions,exact-buckets,changes,patterns,alerts}.md; do
        # The page before may have just ended a fault, and a node may still take another one for down.
        "$CLUSTER_BINARY" cluster wait --timeout 2m --node "$NODE" >/dev/null
        python3 "$CHECKS/check-readme.py" "$page" --base-port "$CLUSTER_BASE_PORT" --path "$(dirname "$CLUSTER_BINARY")" 2>&1 |
            tee "$WORK/${page##*/}" || wrong+=("$page")
    done
    for page in "${wrong[@]}"; do
        heading "the end of $page"
        tail -n 20 "$WORK/${page##*/}"
    done
    [[ ${#wrong[@]} -eq 0 ]] || die "commands of these pages have failed: ${wrong[*]}"
}

# rust_tests CARGO_ARGUMENT... -- FILTER...: nextest is quicker, but the checks don't compile it where it is missing.
rust_tests() {
    # Many tests mostly wait for their nodes.
    local threads=$((2 * $(nproc)))
    if command -v cargo-nextest >/dev/null; then
        NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$threads}" cargo nextest run --no-fail-fast --color never "$@"
    else
        # RUSTC_BOOTSTRAP lets the test programs print their times. As a runner, it does not reach the compiler.
        RUST_TEST_THREADS="${RUST_TEST_THREADS:-$threads}" cargo test --no-fail-fast \
            --config "target.'cfg(all())'.runner = ['env', 'RUSTC_BOOTSTRAP=1']" "$@" -Z unstable-options --report-time
    fi 2>&1 | tee -a "$TEST_LOG"
}

# short_tests CARGO_ARGUMENT...
short_tests() {
    local name skipped=()
    for name in "${LONG_TESTS[@]}"; do skipped+=(--skip "$name"); done
    rust_tests "$@" --tests -- "${skipped[@]}"
}

# python_tests VENV ARGUMENT...
python_tests() {
    "$1/bin/pytest" -q -p no:cacheprovider --durations 20 "${@:2}" | tee -a "$TEST_LOG"
}

# play_seeds PROGRAM FAMILY COUNT ARGUMENT...: each commit has its own seeds.
play_seeds() {
    local commit
    commit="$(git rev-parse HEAD 2>/dev/null | cut -c1-12)" || true
    "$CARGO_TARGET_DIR/debug/$1" --family "$2" --seeds "$3" --from "$((16#${commit:-0}))" "${@:4}"
}

# ---- quick

step_format() {
    ensure_quick_tools
    ensure_rust_component fmt rustfmt
    cargo fmt --all --check
}

step_quick_lints() {
    ensure_quick_tools
    local packages
    packages="$(cargo tree "${QUICK_CRATES[@]}" --prefix none)"
    [[ "$packages" != *librocksdb-sys* ]] || die "only rocks, server, backup and cli may depend on RocksDB. See: cargo tree --workspace --invert rocksdb"
    lint "${QUICK_CRATES[@]}"
}

step_quick_tests() {
    ensure_quick_tools
    short_tests "${QUICK_CRATES[@]}"
}

step_quick_seeds() {
    ensure_quick_tools
    cargo test "${QUICK_CRATES[@]}" --no-run --quiet --test simulator
    play_seeds sim ordinary 2
    play_seeds sim exact 1
}

# ---- default

step_short_tests() {
    ensure_build_tools
    short_tests "${TEST_BUILD[@]}"
    cargo test "${TEST_BUILD[@]}" --doc --quiet
}

step_few_seeds() {
    # This builds the unoptimised simulator too.
    TEST_BINARY="" build_binary
    play_seeds starling-sim all 6
}

# ---- slow

step_lints() {
    ensure_build_tools
    lint "${ALL_CRATES[@]}"
}

step_scripts() {
    require_gcc
    ensure_packages shellcheck
    ensure_python_tools
    local shell_scripts python_source
    mapfile -t shell_scripts < <(find .ci scripts benches tests -type f -name '*.sh')
    mapfile -t python_source < <(find scripts benches -type f -name '*.py')
    shellcheck -x "${shell_scripts[@]}" deploy/debian/{postinst,prerm,postrm} .ci/run
    "$VENV/bin/ruff" check examples tests "${python_source[@]}"
    "$VENV/bin/ruff" format --check examples tests "${python_source[@]}"
    "$VENV/bin/mypy" --strict "${python_source[@]}"
    "$CHECKS/check-scripts.sh"
    PYTHONPATH=scripts python3 -B -m unittest discover --start-directory "$CHECKS"
}

step_workflow() {
    ensure_packages shellcheck
    command -v actionlint >/dev/null || install_from_conda_forge actionlint actionlint ||
        die "this step needs actionlint: install it or micromamba, or leave the step out with --without"
    actionlint .github/workflows/*.yml
}

step_long_tests() {
    ensure_build_tools
    rust_tests "${TEST_BUILD[@]}" --tests -- "${LONG_TESTS[@]}"
}

step_full_disks() {
    ensure_namespaces
    ensure_build_tools
    export TEST_LOG
    export -f rust_tests
    unshare --map-root-user --mount bash -o pipefail -c 'rust_tests "$@"' - \
        "${TEST_BUILD[@]}" --tests -- --ignored disk_space:: data_folder:: compactions::tests::after_a_full_disk
}

step_simulator() {
    ensure_build_tools
    rust_tests "${SIMULATOR_BUILD[@]}" --
}

step_seeds() {
    ensure_build_tools
    cargo test "${SIMULATOR_BUILD[@]}" --no-run --quiet
    play_seeds sim all "${SIMULATOR_SEEDS:-300}" --file tests/simulator/seeds.txt
}

step_python() {
    ensure_python_client
    MYPYPATH=examples:clients/python/src "$CLIENT_VENV/bin/mypy" --strict examples/*.py
    cd clients/python
    "$CLIENT_VENV/bin/ruff" check .
    "$CLIENT_VENV/bin/ruff" format --check .
    "$CLIENT_VENV/bin/mypy"
    python_tests "$CLIENT_VENV"
}

step_pages() {
    use_release_binary
    start_cluster
    run_pages
    python3 "$CHECKS/check-reference.py" "$NODE"
    python3 "$CHECKS/check-links.py"
}

step_book() {
    command -v mdbook >/dev/null || install_from_conda_forge mdbook 'mdbook=0.5' ||
        die "this step needs mdBook 0.5: install it or micromamba, or leave the step out with --without"
    scripts/book.py "$WORK/book"
    python3 "$CHECKS/check-book.py" "$WORK/book"
}

step_shipped() {
    ensure_build_tools
    ensure_rust_component clippy clippy
    cargo clippy "${NO_WARNINGS[@]}" --locked
    cargo doc "${NO_WARNINGS[@]}" --locked --no-deps --keep-going --workspace --exclude starling-sim --exclude starling-fuzz
    cargo clippy "${NO_WARNINGS[@]}" --locked --package starling-client --no-default-features
}

step_licenses() {
    ensure_cargo_deny
    cargo deny --workspace check licenses bans sources
}

step_determinism() {
    ensure_build_tools
    rust_tests "${SIMULATOR_BUILD[@]}" -- --ignored determinism::
}

step_instructions() {
    [[ "$(uname -m)" == x86_64 && -z "${RUSTFLAGS+set}" ]] ||
        die "the recorded counts are of the default build for x86-64, without RUSTFLAGS: leave this step out with --without"
    ensure_build_tools
    ensure_packages valgrind
    build release
    benches/instructions.py "$BINARY" --check
}

step_limits() {
    ensure_namespaces
    use_release_binary
    python3 "$CHECKS/check-limits.py" "$TEST_BINARY"
}

step_openapi() {
    ensure_python_tools
    start_cluster
    fetch "$NODE/openapi.json" -o "$WORK/openapi.json"
    "$VENV/bin/python" -m openapi_spec_validator "$WORK/openapi.json"
    "$VENV/bin/python" "$CHECKS/check-client.py" "$NODE"
}

step_monitoring() {
    ensure_python_tools
    ensure_promtool
    use_release_binary
    start_cluster
    # Some metrics appear only after requests and failures.
    run_pages
    fetch "$NODE/metrics" -o "$WORK/metrics.txt"
    "$VENV/bin/python" "$CHECKS/check-metrics.py" "$WORK/metrics.txt"
    "$VENV/bin/python" "$CHECKS/check-follower.py" "$CLUSTER_BINARY" "$NODE" "127.0.0.1:$((CLUSTER_BASE_PORT + 9))" "$WORK/follower.txt"
    "$VENV/bin/python" "$CHECKS/check-metrics.py" "$WORK/follower.txt"
    "$VENV/bin/python" "$CHECKS/check-alerts.py" "$WORK/metrics.txt" "$WORK/follower.txt"
}

# Upgrades the cluster to a program that claims to be the next release, and finishes that.
step_upgrade() {
    # Only the binary of the Rust tests can make that claim.
    TEST_BINARY="" start_cluster
    local next="$WORK/starling-next"
    printf '#!/bin/sh\nSTARLING_CLAIMS=next exec "%s" "$@"\n' "$CLUSTER_BINARY" >"$next"
    chmod +x "$next"
    ./scripts/upgrade.sh "$next"
    "$next" cluster upgrade --finish --node "$NODE"
    "$next" put --node "$NODE" upgrades finished yes
}

step_chaos() {
    build_binary
    "$CHECKS/check-chaos.sh"
}

step_typescript() {
    ensure_typescript_client
    cd clients/typescript
    npm run check
    npm test
}

step_python_cluster() {
    ensure_python_client
    build_binary
    cd clients/python
    python_tests "$CLIENT_VENV" -m cluster
}

step_typescript_cluster() {
    ensure_typescript_client
    build_binary
    cd clients/typescript
    npm run test:cluster
}

step_rust_cluster() {
    build_binary
    rust_tests "${TEST_BUILD[@]}" --test behaviours -- --ignored cluster::
}

# test_framework FOLDER
test_framework() {
    start_cluster
    TEST_NODES="$NODE,http://127.0.0.1:$((CLUSTER_BASE_PORT + 10)),http://127.0.0.1:$((CLUSTER_BASE_PORT + 20))" \
        "$ROOT/tests/frameworks/$1/run.sh"
}

step_django() {
    require_python
    test_framework django
}

step_express() {
    ensure_typescript_client
    test_framework node
}

step_patterns() {
    ensure_python_client
    build_binary
    python_tests "$CLIENT_VENV" examples/tests
}

step_go() {
    require_go
    start_cluster
    cd examples/go
    export CGO_ENABLED=0
    local unformatted
    unformatted="$(gofmt -l .)"
    [[ -z "$unformatted" ]] || die "run gofmt -w in examples/go on: $unformatted"
    go vet .
    TEST_NODE="$NODE" go test -count=1 .
    [[ "$(go run . "$NODE" party ada)" == ada ]] || die "the program in examples/go did not print its list"
}

step_proxies() {
    ensure_build_tools
    ensure_server_program nginx
    ensure_server_program haproxy
    NEXTEST_TEST_THREADS=1 RUST_TEST_THREADS=1 rust_tests "${TEST_BUILD[@]}" --test e2e -- --ignored proxies::
}

step_s3() {
    ensure_build_tools
    # `rclone serve s3` exists since 1.65, and Debian 12 has an older release.
    [[ "$(rclone serve s3 --help 2>/dev/null)" == *--auth-key* ]] || install_from_conda_forge rclone 'rclone>=1.65' ||
        die "this step needs rclone 1.65 or newer: install it or micromamba, or leave the step out with --without"
    rust_tests "${TEST_BUILD[@]}" --test e2e -- --ignored backup::s3
}

# Starts its own clusters, on ports from 17570 and from 17670 on.
step_browser() {
    ensure_python_tools
    ensure_packages chromium chromium-driver
    build_binary
    "$VENV/bin/python" "$CHECKS/check-ui.py"
    "$VENV/bin/python" "$CHECKS/check-origins.py"
}

# ---- release

# Takes the bindings of RocksDB from the build of the tests.
step_macos() {
    ensure_build_tools
    local bindings
    bindings="$(cargo test "${TEST_BUILD[@]}" --no-run --quiet --test e2e --message-format json-render-diagnostics |
        sed -n 's/.*"out_dir":"\([^"]*librocksdb-sys[^"]*\)".*/\1/p')"
    "$CHECKS/check-platform.sh" aarch64-apple-darwin "$bindings"
    if CXXFLAGS_aarch64_apple_darwin=-O2 "$CHECKS/check-platform.sh" aarch64-apple-darwin "$bindings" 2>"$WORK/macos.log"; then
        die "a build for macOS succeeds without HAVE_FULLFSYNC"
    fi
    grep -q HAVE_FULLFSYNC "$WORK/macos.log" || die "the build for macOS has failed for another reason: $(cat "$WORK/macos.log")"
}

step_processors() {
    [[ "$(uname -m)" == x86_64 && -z "${RUSTFLAGS+set}" ]] ||
        die "this step needs the default build for x86-64, without RUSTFLAGS: leave it out with --without"
    build_binary
    "$CHECKS/check-processor.sh" "$CLUSTER_BINARY"
}

step_packages() {
    ensure_root_namespaces
    build_binary
    "$CHECKS/check-packages.sh" "$CLUSTER_BINARY"
}

step_container() {
    ensure_root_namespaces
    build_binary
    "$CHECKS/check-container.sh" "$CLUSTER_BINARY"
}

# check_kubernetes ARGUMENT...
check_kubernetes() {
    ensure_namespaces
    local programs="$TOOLS_DIR/kube-apiserver/bin"
    command -v kube-apiserver >/dev/null ||
        install_from_conda_forge kube-apiserver 'kubernetes-server>=1.34' kubernetes-client etcd ||
        die "this step needs etcd, kubectl and Kubernetes' servers: install them or micromamba, or leave the step out with --without"
    PATH="$programs:$PATH" unshare --map-root-user --net --mount --pid --fork --kill-child --mount-proc \
        python3 -B "$CHECKS/check-kubernetes.py" "$@"
}

step_kubernetes() {
    build_binary
    check_kubernetes "$CLUSTER_BINARY"
}

step_cargo_install() {
    ensure_build_tools
    "$CHECKS/check-cargo.sh"
}

# ---- online, and by name

step_tests() {
    step_short_tests
    step_long_tests
}

step_advisories() {
    ensure_cargo_deny
    cargo deny --workspace check advisories
}
