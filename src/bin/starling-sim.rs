//! The simulator's command: `cargo sim --help`.

use std::process::ExitCode;

use clap::Parser;
use starling_sim::command::{Arguments, execute};

/// Runs `work` and returns its peak memory use, in bytes.
fn most_bytes(work: &mut dyn FnMut()) -> u64 {
    allocation_counter::measure(work).bytes_max
}

fn main() -> ExitCode {
    execute(&Arguments::parse(), most_bytes)
}
