//! `starling cluster recover`.

use std::collections::BTreeSet;

use clap::Args;

use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::output::tell;
use starling_admin::client::Client;
use starling_api::cluster::{ClusterView, NodeRole, RingView};
use starling_api::topology::RecoverRequest;
use starling_types::NodeId;

/// The warning that is shown before a recovery begins.
const WARNING: &str = "\
A forced recovery gives up the nodes that are named as lost, for good.
- Writes that only lost nodes had acknowledged are gone. That holds for exact buckets too: each goes on
  from the latest copy among the survivors.
- A lost node that comes back with its disk serves nothing. Keep its data directory: it may hold the only
  copy of some writes. Let the node join again with a new one.
- If a node that is named as lost still runs, it can go on answering its own clients with old data
  at level one: stop its process first.
- The survivors may have missed recent commands. Afterwards, repeat each recent revocation of a token or
  certificate. If you have ended the sharing with a site, end it at that site too before you recover.
Name every node of the cluster once, and ask a survivor.";

/// Continues without a majority of the voting nodes, if they are gone for good. The survivors then decide alone. Afterwards
/// remove the lost nodes with `starling cluster apply --accept-loss --yes`.
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// The nodes that stay in the cluster
    #[arg(long, value_name = "ID,...", value_delimiter = ',', required = true)]
    survivors: Vec<NodeId>,
    /// The nodes that are gone for good
    #[arg(long, value_name = "ID,...", value_delimiter = ',', required = true)]
    lost: Vec<NodeId>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: RecoverArgs) -> anyhow::Result<Outcome> {
    let RecoverArgs { survivors, lost, .. } = args;
    let body = RecoverRequest {
        survivors: survivors.into_iter().collect(),
        lost: lost.into_iter().collect(),
    };
    let client = args.node.client()?;
    if !args.consent.yes {
        tell!("{WARNING}");
        match losses(&client, &body.survivors).await {
            Ok(losses) => losses.iter().for_each(|loss| tell!("{loss}")),
            Err(error) => tell!("The data loss can't be estimated now: {error:#}"),
        }
        consent::ask("go on without the lost nodes").await?;
    }
    client.post_json("/v1/cluster/recover", &body).await?;
    tell!(
        "recovered: the survivors decide alone. Remove the lost nodes now: starling cluster apply \
         --accept-loss --yes --wait"
    );
    Ok(Outcome::Done)
}

/// Describes the data loss, in one sentence for each replication factor in use.
async fn losses(client: &Client, survivors: &BTreeSet<NodeId>) -> anyhow::Result<Vec<String>> {
    let cluster: ClusterView = client.get("/v1/cluster").await?;
    let survivors = with_data(&cluster, survivors);
    let others = cluster.bucket_copies.iter().map(|copies| copies.wanted);
    let mut losses = Vec::new();
    for n in [cluster.replication_factor].into_iter().chain(others) {
        let ring: RingView = client.get(&format!("/v1/cluster/ring?n={n}")).await?;
        losses.push(loss(n, &ring, &survivors));
    }
    Ok(losses)
}

/// Leaves out the nodes that are being rebuilt: the ring still has their lost disks under their names.
fn with_data(cluster: &ClusterView, survivors: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let joining = cluster.nodes.iter().filter(|node| node.role == NodeRole::Joining);
    survivors - &joining.map(|node| node.id.clone()).collect()
}

fn loss(n: u8, ring: &RingView, survivors: &BTreeSet<NodeId>) -> String {
    let mut none = 0;
    let mut few = 0;
    for partition in &ring.partitions {
        let kept = partition.replicas.iter().filter(|replica| survivors.contains(*replica)).count();
        match kept {
            0 => none += 1,
            _ if kept < partition.replicas.len().div_ceil(2) => few += 1,
            _ => {}
        }
    }
    let all = ring.partitions.len();
    if none + few == 0 {
        return format!("With n = {n}, every partition keeps at least half of its replicas.");
    }
    format!(
        "With n = {n}, {none} of {all} partitions keep no replica: all of their data is gone. {few} keep fewer than \
         half: their latest writes may be gone."
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{loss, with_data};
    use crate::cluster::tests::cluster;

    #[test]
    fn a_node_that_is_being_rebuilt_counts_as_no_replica() {
        let nodes = [("a", "member"), ("b", "leaving"), ("b", "joining")];
        let nodes = nodes.map(|(id, role)| json!({"id": id, "state": "up", "role": role}));
        let ids = |names: &str| names.split(' ').map(|id| id.parse().expect("a name")).collect();
        assert_eq!(with_data(&cluster(&nodes, &json!(null)), &ids("a b")), ids("a"));
    }

    #[test]
    fn the_amount_of_lost_data_is_reported() {
        let partition = |replicas: &str| {
            let replicas: Vec<&str> = replicas.split(' ').collect();
            json!({"id": 0, "start": "", "end": "", "replicas": replicas})
        };
        let partitions = ["a b c", "b c d", "c d e", "a c d", "d e c"].map(partition);
        let ring = json!({"layout_version": 1, "partitions": partitions});
        let ring = serde_json::from_value(ring).expect("as nodes answer");
        let text_of = |survivors: &str| {
            let survivors = survivors.split(' ').map(|id| id.parse().expect("a name")).collect();
            loss(3, &ring, &survivors)
        };
        assert!(text_of("a b").contains("2 of 5 partitions keep no replica"), "{}", text_of("a b"));
        assert!(text_of("a b").contains("2 keep fewer than half"), "{}", text_of("a b"));
        assert!(text_of("b c d").contains("at least half"), "{}", text_of("b c d"));
    }
}
