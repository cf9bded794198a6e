//! The simulator's command: `cargo sim --help`.

use std::process::ExitCode;

use clap::Parser;
use starling_sim::command::{Arguments, execute};

/// The most bytes that a piece of work holds at a time.
fn most_bytes(work: &mut dyn FnMut()) -> u64 {
    allocation_counter::measure(work).bytes_max
}

fn main() -> ExitCode {
    execute(&Arguments::parse(), most_bytes)
}
