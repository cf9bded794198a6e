//! The one rule of consent: a command that replaces or removes many values, copies or a guarantee says so first. Then it
//! asks in a terminal, and needs `--yes` elsewhere.

use std::io::{IsTerminal, Write, stderr, stdin};

use anyhow::ensure;
use clap::Args;
use tokio::task::spawn_blocking;

use starling_admin::errors::WrongUsage;
use starling_types::printable::escape_lines;

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Consent {
    /// Agree to all that the command replaces or removes. Otherwise it shows that, and asks. Without a terminal, it then changes nothing
    #[arg(long)]
    pub yes: bool,
}

/// Asks whether to do `action`, which is a phrase such as "drop index a". Call it unless the command has `--yes`.
///
/// # Errors
/// Nobody has agreed.
pub(crate) async fn ask(action: &str) -> anyhow::Result<()> {
    ensure!(
        stdin().is_terminal() && stderr().is_terminal(),
        WrongUsage(format!("nothing was changed: say --yes to {action}"))
    );
    let question = escape_lines(format!("This will {action}.\nGo on? [y/N] "));
    stderr().write_all(question.as_bytes())?;
    let answer = spawn_blocking(|| stdin().lines().next().transpose()).await??;
    let answer = answer.unwrap_or_default().trim().to_lowercase();
    ensure!(answer == "y" || answer == "yes", WrongUsage("nothing was changed".into()));
    Ok(())
}
