//! `starling log`.

use clap::Args;

use super::exit::Outcome;
use super::output;
use crate::client::NodeArgs;
use starling_admin::client::{json, send};
use starling_api::log::{LogChange, LogView};

/// Shows or changes what one running node logs. A change lasts until the node's next restart or SIGHUP.
#[derive(Args, Debug)]
pub(super) struct LogArgs {
    /// error, warn, info, debug or trace, or a filter such as info,starling::peer=debug
    level: Option<String>,
    /// Return to the node's log.filter
    #[arg(long, conflicts_with = "level")]
    reset: bool,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: LogArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    let request = match args.level {
        Some(filter) => client.request("PUT", "/v1/log").json(&LogChange { filter }),
        None if args.reset => client.request("DELETE", "/v1/log"),
        None => client.request("GET", "/v1/log"),
    };
    output::show(&json(&send(request).await?)?, args.json, render)?;
    Ok(Outcome::Done)
}

fn render(LogView { node, filter, configured }: &LogView) -> String {
    match filter == configured {
        true => format!("{node} logs {filter}\n"),
        false => format!("{node} logs {filter}; `starling log --reset` returns to {configured}\n"),
    }
}
