//! `starling check-config`.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::exit::Outcome;
use super::output;
use crate::output::tell;
use starling_config::{Loaded, MemoryLimit, MemoryPlan, Overrides, Settings, SettingsErrors};
use starling_tls::Credentials;

/// Checks a settings file: the file alone, without the environment. Shows the sizes that a node would choose for the memory
/// of this machine or container.
#[derive(Args, Debug)]
pub(super) struct CheckConfigArgs {
    /// The file
    file: PathBuf,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &CheckConfigArgs) -> anyhow::Result<Outcome> {
    let checked = check(args);
    if args.json {
        output::write_json(&match &checked {
            Ok((Loaded { warnings, .. }, memory)) => {
                json!({ "valid": true, "errors": [], "warnings": warnings, "memory": memory })
            }
            Err(error) => json!({ "valid": false, "errors": lines(error), "warnings": [] }),
        })?;
    }
    let (Loaded { warnings, .. }, memory) = checked?;
    for warning in warnings {
        tell!("starling: {warning}");
    }
    if !args.json {
        output::write_line(&format!("{}: valid", args.file.display()))?;
        if let Some(memory) = memory {
            output::write_line(&memory.to_string())?;
        }
    }
    Ok(Outcome::Done)
}

/// Loads the settings, checks their certificates, and computes the memory budgets that a node would have on this
/// machine.
fn check(args: &CheckConfigArgs) -> anyhow::Result<(Loaded, Option<MemoryPlan>)> {
    let mut loaded = Settings::load(Some(&args.file), std::iter::empty(), Overrides::default())?;
    if let Some(placeholder) = loaded.settings.placeholder() {
        anyhow::bail!("{}: {placeholder}", args.file.display());
    }
    if loaded.settings.may_found() {
        loaded.settings.check_own_auth()?;
    }
    // Only a warning, because the secret is best kept in the environment.
    let credentials = loaded.settings.check_first_credentials();
    loaded.warnings.extend(credentials.err().map(|lack| lack.to_string()));
    if let Some(files) = loaded.settings.tls.files(&loaded.settings.id) {
        loaded.warnings.extend(Credentials::open(files)?.oddities());
    }
    let memory = MemoryLimit::of_this_process().map(|limit| loaded.fit_into(limit));
    Ok((loaded, memory))
}

/// One line for each error.
fn lines(error: &anyhow::Error) -> Vec<String> {
    match error.downcast_ref::<SettingsErrors>() {
        Some(errors) => errors.iter().map(ToString::to_string).collect(),
        None => vec![error.to_string()],
    }
}
