//! `starling cluster ring`.

use std::collections::BTreeMap;

use clap::Args;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output;
use crate::table::{Align, Table};
use starling_api::cluster::{PartitionView, RingView};
use starling_types::NodeId;

/// Shows each partition of the ring with its replicas, the primary first; then how many each node
/// holds.
#[derive(Args, Debug)]
pub(crate) struct RingArgs {
    /// Show the ring for this number of replicas (default: the cluster's)
    #[arg(long, value_name = "N")]
    n: Option<u8>,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: RingArgs) -> anyhow::Result<Outcome> {
    let query = args.n.map(|n| format!("?n={n}")).unwrap_or_default();
    let answer = args.node.client()?.get_json(&format!("/v1/cluster/ring{query}")).await?;
    output::show(&answer, args.json, render)?;
    Ok(Outcome::Done)
}

fn render(ring: &RingView) -> String {
    let head = format!("layout {}, {} partitions\n\n", ring.layout_version, ring.partitions.len());
    head + &partitions(ring) + "\n" + &nodes(ring)
}

fn partitions(ring: &RingView) -> String {
    let mut table = Table::new([
        ("PARTITION", Align::Right),
        ("FIRST TOKEN", Align::Left),
        ("LAST TOKEN", Align::Left),
        ("REPLICAS", Align::Left),
    ]);
    for PartitionView { id, start, end, replicas } in &ring.partitions {
        table.push([
            id.to_string().into(),
            start.as_str().into(),
            end.as_str().into(),
            replicas.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" ").into(),
        ]);
    }
    table.render()
}

fn nodes(ring: &RingView) -> String {
    let mut counts: BTreeMap<&NodeId, (u32, u32)> = BTreeMap::new();
    for partition in &ring.partitions {
        for (index, node) in partition.replicas.iter().enumerate() {
            let (primary, replica) = counts.entry(node).or_default();
            *primary += u32::from(index == 0);
            *replica += 1;
        }
    }
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("REPLICA OF", Align::Right),
        ("PRIMARY OF", Align::Right),
    ]);
    for (node, (primary, replica)) in counts {
        table.push([node.as_str().into(), replica.to_string().into(), primary.to_string().into()]);
    }
    table.render()
}
