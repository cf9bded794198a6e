//! The `starling` binary: arguments and a runtime; everything else is in the library.

use std::process::ExitCode;
use std::time::Duration;
use std::{env, io};

use starling_cli::{Cli, run};
use tokio::runtime::{Builder, Runtime};

/// Builds a runtime with only the threads that a node needs, unless `TOKIO_WORKER_THREADS` is set. With more threads,
/// needless wake-ups make up a fifth to a third of a request's cost under low load. A single thread avoids work
/// stealing, which saves a tenth of a write's cost.
fn runtime() -> io::Result<Runtime> {
    if env::var_os("TOKIO_WORKER_THREADS").is_some() {
        return Builder::new_multi_thread().enable_all().build();
    }
    match starling_server::threads() {
        1 => Builder::new_current_thread().enable_all().build(),
        several => Builder::new_multi_thread().worker_threads(several).enable_all().build(),
    }
}

/// Ends the process without running its exit handlers, and without flushing stdout.
///
/// The handlers destroy RocksDB's static objects, so a thread that is still opening or closing a store would crash.
/// They also join RocksDB's threads, and one may hang on the disk forever. Acknowledged writes are already in the log.
fn exit_at_once(code: ExitCode) -> ! {
    // `ExitCode` has no method that returns its number.
    let number = (0..=u8::MAX).find(|number| ExitCode::from(*number) == code).unwrap_or(1);
    signal_hook::low_level::exit(number.into())
}

fn main() -> ExitCode {
    let cli = match Cli::from_arguments() {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    match runtime() {
        Ok(runtime) => {
            let code = runtime.block_on(run(cli));
            // A disk that hangs must not keep the process from ending.
            runtime.shutdown_timeout(Duration::from_millis(500));
            // An instrumented build writes its profile in an exit handler. See `scripts/release.sh`.
            if env::var_os("LLVM_PROFILE_FILE").is_some() { code } else { exit_at_once(code) }
        }
        Err(error) => {
            eprintln!("starling: can't start its threads: {error}");
            ExitCode::FAILURE
        }
    }
}
