//! `starling cluster explain`.

use std::ffi::OsString;

use clap::Args;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::table::{Align, Cell, Table};
use crate::{exact_groups, output};
use starling_admin::client::KeyName;
use starling_api::explain::{ExplainReplica, ExplainVersion, ExplainView};

/// Shows where a key lies on the ring and what each of its replicas holds, and the leader if its bucket is exact. Repairs
/// nothing.
#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// The bucket
    bucket: String,
    /// The key
    key: OsString,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: ExplainArgs) -> anyhow::Result<Outcome> {
    let name = KeyName::parse(&args.bucket, &args.key)?;
    let client = args.node.client()?;
    output::show(&client.get_json(&name.path("explain")).await?, args.json, render)?;
    if !args.json {
        output::write(exact_groups::describe_one(&client, &args.bucket).await.as_bytes())?;
    }
    Ok(Outcome::Done)
}

/// Renders a line for each version of each replica.
fn render(explanation: &ExplainView) -> String {
    let ExplainView { token, partition, n, replicas } = explanation;
    let mut table = Table::new([
        ("REPLICA", Align::Left),
        ("STATE", Align::Left),
        ("HINTS", Align::Right),
        ("VERSION", Align::Left),
        ("BYTES", Align::Right),
        ("MODIFIED", Align::Left),
    ]);
    for replica in replicas {
        for row in rows(replica) {
            table.push(row);
        }
    }
    format!("token {token}, partition {partition}, {n} replicas\n\n{}", table.render())
}

fn rows(replica: &ExplainReplica) -> Vec<Vec<Cell>> {
    let state = match (replica.reachable, replica.incomplete) {
        (false, _) => "no answer",
        (true, true) => "incomplete",
        (true, false) => "ok",
    };
    let row = |[version, bytes, modified]: [Cell; 3]| {
        let hints = replica.hints.to_string();
        vec![replica.node.as_str().into(), state.into(), hints.into(), version, bytes, modified]
    };
    match replica.versions.as_deref() {
        None => vec![row(["?".into(), "".into(), "".into()])],
        Some([]) => vec![row(["(nothing)".into(), "".into(), "".into()])],
        Some(versions) => versions.iter().map(|version| row(cells(version))).collect(),
    }
}

fn cells(version: &ExplainVersion) -> [Cell; 3] {
    let bytes = if version.deleted { "deleted".to_owned() } else { version.bytes.to_string() };
    [version.version.as_str().into(), bytes.into(), version.modified.as_str().into()]
}
