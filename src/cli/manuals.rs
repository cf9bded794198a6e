//! `starling completions` and `starling man`: the help texts in the formats of shells and of `man`.

use std::fs;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::{Args, Command};
use clap_complete::Shell;

use super::exit::Outcome;
use super::output;

/// Prints the script with which a shell completes commands and flags. In Bash: source <(starling completions bash)
#[derive(Args, Debug)]
pub(super) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

/// Writes a man page for each command.
#[derive(Args, Debug)]
pub(super) struct ManArgs {
    /// The folder for the pages, such as ~/.local/share/man/man1
    dir: PathBuf,
}

pub(super) fn completions(args: &CompletionsArgs, mut cli: Command) -> anyhow::Result<Outcome> {
    // Buffer the script, because the generator would panic if it wrote to a closed stdout.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut cli, "starling", &mut script);
    output::write(&script)?;
    Ok(Outcome::Done)
}

pub(super) fn man(args: &ManArgs, cli: Command) -> anyhow::Result<Outcome> {
    fs::create_dir_all(&args.dir)
        .and_then(|()| clap_mangen::generate_to(cli, &args.dir))
        .with_context(|| format!("can't write man pages into {}", args.dir.display()))?;
    Ok(Outcome::Done)
}
