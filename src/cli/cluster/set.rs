//! `starling cluster set`.

use clap::Args;

use crate::bucket_contents::census;
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::output;
use starling_admin::client::{Client, json, read, send};
use starling_api::buckets::BucketsView;
use starling_api::cluster::{ClusterPatch, ClusterView, NodeState};

#[derive(Args, Debug)]
pub(crate) struct SetClusterArgs {
    /// Whether only declared buckets take writes, so that a mistyped name fails. See `starling bucket create`
    #[arg(long, required = true)]
    declared_only: Option<bool>,
    #[command(flatten)]
    consent: Consent,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: SetClusterArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    let declared_only = args.declared_only;
    if declared_only == Some(true) && !args.consent.yes {
        ask_about_undeclared(&client).await?;
    }
    let request = client.request("PATCH", "/v1/cluster").json(&ClusterPatch { declared_only });
    output::show(&json(&send(request).await?)?, args.json, |cluster: &ClusterView| {
        let which = if cluster.declared_only { "only declared buckets" } else { "all buckets" };
        let lacks_a_node = cluster.nodes.iter().any(|node| node.state == NodeState::Down);
        let note = match cluster.declared_only && lacks_a_node {
            true => {
                "note: a node is down. Until all have been up together, new exact, document and grouped buckets \
                     may need --accept-loss\n"
            }
            false => "",
        };
        format!("{which} take writes\n{note}")
    })?;
    Ok(Outcome::Done)
}

/// Asks for consent if buckets hold keys, and would no longer take writes.
async fn ask_about_undeclared(client: &Client) -> anyhow::Result<()> {
    let all: BucketsView<String> = read(&census(client).await?)?;
    let declared: BucketsView<String> = client.get("/v1/buckets").await?;
    let others = all.buckets.keys().filter(|bucket| !declared.buckets.contains_key(*bucket));
    let names: Vec<&str> = others.map(|bucket| bucket.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    consent::ask(&format!(
        "refuse all writes to these buckets, which hold keys: {}. `starling bucket create NAME` declares a bucket",
        names.join(", ")
    ))
    .await
}
