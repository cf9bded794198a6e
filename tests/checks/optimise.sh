#!/usr/bin/env bash
# Cargo calls this in place of rustc for the crates of the workspace, with `--config .cargo/checks.toml`.
#
# It optimises the libraries in which the simulator and the nodes of tests spend their time. Unoptimised, a seed takes twenty
# times as long. Assertions and checks of overflows stay on.
#
# A profile can't do this: it would also optimise each crate's unit tests, which takes longer than running them.
# Cargo does not notice an edit of this file. Run `cargo clean --workspace` after one.
set -euo pipefail

case "${CARGO_CRATE_NAME:-}" in
    starling_checkers | starling_node | starling_peer | starling_protocol | starling_sim | starling_storage | \
        starling_telemetry | starling_types)
        if [[ " $* " == *" --crate-type lib "* ]]; then
            exec "$@" -C opt-level=2 -C codegen-units=1 -C debuginfo=0 -C debug-assertions=on
        fi
        ;;
esac
exec "$@"
