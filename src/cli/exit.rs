//! How the process ends.

use std::process::ExitCode;

use crate::output::tell;
use starling_admin::errors::{WrongUsage, in_one_line};
use starling_config::SettingsErrors;

/// The section on exit codes in `--help`.
pub(super) const CODES: &str = "\
Exit codes: 0 done; 1 failed, or the key is not there, or no node answers; 2 wrong usage, or no consent;
3 `get` found siblings; 4 and 5 `cluster status --check` found a warning, or worse";

/// The exit code for invalid settings under systemd (`EX_CONFIG`). The unit does not restart the node after this code.
/// Outside systemd the code is 1, as scripts expect.
const WRONG_SETTINGS_OF_SERVICE: u8 = 78;

/// The result of a command that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// A `get` found siblings, which the caller has to resolve.
    Siblings,
    /// A signal ended the command before it had a result.
    Interrupted,
    /// The command has reported its result, and ends with this exit code.
    Code(u8),
}

/// Prints any error to stderr, and returns the exit code.
pub(super) fn code(result: anyhow::Result<Outcome>) -> ExitCode {
    match result {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Siblings) => ExitCode::from(3),
        Ok(Outcome::Interrupted) => ExitCode::from(130),
        Ok(Outcome::Code(code)) => ExitCode::from(code),
        Err(error) => {
            tell!("starling: {}", in_one_line(&error));
            ExitCode::from(of_failure(&error))
        }
    }
}

/// Prints what is wrong with the arguments to stderr, and returns the exit code.
pub(super) fn wrong_arguments(error: &clap::Error) -> ExitCode {
    tell!("starling: {}", without_breaks(&error.render().to_string()));
    ExitCode::from(2)
}

/// Clap's message in one line, without the last of its paragraphs, which points to `--help`.
fn without_breaks(message: &str) -> String {
    let message = message.trim_prefix("error: ");
    let paragraphs = message.split("\n\n").filter(|paragraph| !paragraph.contains("'--help'"));
    let lines =
        paragraphs.map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.collect::<Vec<_>>().join("; ")
}

pub(super) fn of_failure(error: &anyhow::Error) -> u8 {
    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some();
    match error {
        _ if is_wrong_usage(error) => 2,
        _ if is_service && error.is::<SettingsErrors>() => WRONG_SETTINGS_OF_SERVICE,
        _ => 1,
    }
}

fn is_wrong_usage(error: &anyhow::Error) -> bool {
    let flags = error.downcast_ref::<SettingsErrors>();
    error.is::<WrongUsage>() || flags.is_some_and(SettingsErrors::are_all_from_flags)
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::{in_one_line, without_breaks};

    #[test]
    fn repeated_causes_are_shown_once() {
        let error = anyhow!("no such file").context("can't read a: no such file").context("b");
        assert_eq!(in_one_line(&error), "b: can't read a: no such file");
    }

    #[test]
    fn a_clap_error_becomes_one_line() {
        let message = "error: required arguments were not provided:\n  <BUCKET>\n  <KEY>\n\n  tip: x\n\n\
                    Usage: starling get <BUCKET> <KEY>\n\nFor more information, try '--help'.\n";
        let line = "required arguments were not provided: <BUCKET> <KEY>; tip: x; \
                    Usage: starling get <BUCKET> <KEY>";
        assert_eq!(without_breaks(message), line);
    }
}
