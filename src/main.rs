//! The `starling` binary: arguments and a runtime; everything else is in the library.

use std::process::ExitCode;
use std::time::Duration;
use std::{env, io, thread};

use starling::cli::{Cli, run};
use tokio::runtime::{Builder, Runtime};

/// Builds a runtime with only the threads that a node needs, unless `TOKIO_WORKER_THREADS` is set. With more threads,
/// needless wake-ups make up a fifth to a third of a request's cost under low load. A single thread avoids work
/// stealing, which saves a tenth of a write's cost.
fn runtime() -> io::Result<Runtime> {
    if env::var_os("TOKIO_WORKER_THREADS").is_some() {
        return Builder::new_multi_thread().enable_all().build();
    }
    match starling::server::threads() {
        1 => Builder::new_current_thread().enable_all().build(),
        several => Builder::new_multi_thread().worker_threads(several).enable_all().build(),
    }
}

/// Forces the process to end if a normal exit stalls. At exit RocksDB joins its threads, and one may hang on the disk
/// forever. Acknowledged writes are already in the log.
#[expect(clippy::disallowed_methods, reason = "no runtime is left")]
fn end_in_any_case(code: ExitCode) {
    const PATIENCE: Duration = Duration::from_millis(500);
    let code = i32::from(code != ExitCode::SUCCESS);
    let end = move || {
        thread::sleep(PATIENCE);
        signal_hook::low_level::exit(code)
    };
    // Ignore a failure to start this watchdog thread. The process then exits normally, once the disk responds.
    drop(thread::Builder::new().spawn(end));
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
            end_in_any_case(code);
            code
        }
        Err(error) => {
            eprintln!("starling: can't start its threads: {error}");
            ExitCode::FAILURE
        }
    }
}
