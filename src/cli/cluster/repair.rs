//! `starling cluster repair`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use tokio::time::{Instant, sleep};

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output;
use crate::output::tell;
use crate::table::{Align, Table};
use starling_admin::client::{Client, json, read, send};
use starling_api::cluster::{ClusterView, NodeRole, NodeState};
use starling_api::repair::{ChosenCopy, PairView, RepairBegun, RepairView};
use starling_types::NodeId;

/// How often nodes are asked for their progress.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// How long to wait for a node with an empty disk to rejoin the layout automatically.
const PLACE_AFTER: Duration = Duration::from_secs(30);

/// How often to check whether nodes have their data.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs anti-entropy now: every node that is up compares its replicas with the others, and repairs the differences.
/// Then shows how far they agree.
#[derive(Args, Debug)]
pub(crate) struct RepairArgs {
    /// Wait until every node has its data, and every pair of replicas was compared
    #[arg(long)]
    wait: bool,
    /// Delete keys and hints of which only damaged copies exist. These keys then read as if never written. This is refused
    /// while a node that may have a good copy is down. Exact buckets
    /// that have lost their majority go on from their latest copies
    #[arg(long)]
    accept_loss: bool,
    /// Continue this exact bucket from that node's copy, and give up nothing else. `starling cluster status` shows the
    /// copies when there is a choice
    #[arg(long, value_name = "BUCKET=NODE", requires = "accept_loss", conflicts_with = "wait")]
    from: Option<ChosenCopy>,
    /// Write the nodes' responses as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

struct RepairedNode {
    id: NodeId,
    client: Client,
}

pub(crate) async fn run(args: RepairArgs) -> anyhow::Result<Outcome> {
    if let Some(chosen) = &args.from {
        return choose(chosen, &args).await;
    }
    let mut away = if args.wait { wait_for_data(&args.node).await? } else { Vec::new() };
    let asked = nodes(&args.node).await?;
    let begun = Instant::now();
    let mut released = 0;
    for (at, node) in asked.iter().enumerate() {
        // The first node forwards `accept_loss` to all others.
        let path = match args.accept_loss && at == 0 {
            true => "/v1/repair?accept_loss=true",
            false => "/v1/repair",
        };
        released += begin(node, path).await?;
    }
    if args.accept_loss {
        tell!("{released} damaged records, hints and lost exact buckets were given up");
    }
    if args.wait {
        away.extend(wait(&asked, begun).await?);
    }
    show(&asked, args.json).await?;
    ensure!(
        away.is_empty(),
        "the replicas of {} were not compared: call this again when it is back",
        away.join(", ")
    );
    Ok(Outcome::Done)
}

async fn choose(chosen: &ChosenCopy, args: &RepairArgs) -> anyhow::Result<Outcome> {
    let path = format!("/v1/repair?accept_loss=true&from={chosen}");
    let begun = json(&send(args.node.client()?.request("POST", &path)).await?)?;
    match args.json {
        true => output::write_json(&begun)?,
        false => tell!("{} goes on from the copy of {}", chosen.bucket, chosen.node),
    }
    Ok(Outcome::Done)
}

/// Waits while nodes receive missing data. Returns the nodes that are down, which are not waited for.
async fn wait_for_data(args: &NodeArgs) -> anyhow::Result<Vec<String>> {
    let client = args.client()?;
    let begun = Instant::now();
    let mut has_said = false;
    loop {
        let cluster: ClusterView = client.get_patiently("/v1/cluster").await?;
        let Lacks { down, data, place } = Lacks::of(&cluster);
        if !down.is_empty() || (data.is_empty() && place.is_empty()) {
            return Ok(down);
        }
        if let Some(id) = place.first().filter(|_| data.is_empty() && begun.elapsed() > PLACE_AFTER)
        {
            bail!(
                "{id} has an empty disk and has not rejoined the layout: starling cluster apply --replace {id}={id} --yes"
            );
        }
        if !std::mem::replace(&mut has_said, true) {
            let names = [&data[..], &place[..]].concat();
            tell!("waiting while {} receives its data", names.join(", "));
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Nodes whose replicas can't be compared yet.
#[derive(Debug, Default, PartialEq, Eq)]
struct Lacks {
    down: Vec<String>,
    /// Nodes that are still receiving data.
    data: Vec<String>,
    /// Nodes that are back with an empty disk, and have yet to rejoin the layout.
    place: Vec<String>,
}

impl Lacks {
    fn of(cluster: &ClusterView) -> Self {
        let mut lacks = Self::default();
        for node in &cluster.nodes {
            // A node that is back without its data is listed twice.
            let others = || cluster.nodes.iter().filter(|other| other.id == node.id);
            let is_back = others().any(|other| other.state != NodeState::Down);
            let has_place = others().any(|other| other.role != NodeRole::Candidate);
            let is_incomplete =
                node.status.as_ref().is_some_and(|status| status.incomplete_partitions > 0);
            let list = match (node.state, node.role) {
                (NodeState::Down, NodeRole::Candidate) => continue,
                (NodeState::Down, _) if !is_back => &mut lacks.down,
                (NodeState::Down, _) => continue,
                (_, NodeRole::Candidate) if has_place => &mut lacks.place,
                (_, NodeRole::Joining) => &mut lacks.data,
                _ if is_incomplete => &mut lacks.data,
                _ => continue,
            };
            list.push(node.id.to_string());
        }
        lacks
    }
}

/// The nodes that are up, starting with the one from `--node`.
async fn nodes(args: &NodeArgs) -> anyhow::Result<Vec<RepairedNode>> {
    let mut client = args.client()?;
    let mut cluster: ClusterView = client.get("/v1/cluster").await?;
    args.endpoints().locate(&mut cluster).await;
    let this = cluster.this_node;
    // Pin the client to the node that responded. With several addresses, it could otherwise fail over to another node.
    let own = cluster.nodes.iter().find(|node| node.id == this).and_then(|node| node.http.as_ref());
    if let Some(http) = own.filter(|_| args.endpoints().are_several()) {
        client = args.endpoints().client_of(http)?;
    }
    let mut asked = vec![RepairedNode { id: this.clone(), client }];
    for node in cluster.nodes {
        // A joining node holds nothing yet.
        if node.id == this || matches!(node.role, NodeRole::Candidate | NodeRole::Joining) {
            continue;
        }
        match node.http.filter(|_| node.state != NodeState::Down) {
            Some(http) => {
                asked.push(RepairedNode { id: node.id, client: args.endpoints().client_of(&http)? })
            }
            None => tell!("{} is down: its replicas are compared when it is back", node.id),
        }
    }
    Ok(asked)
}

async fn begin(node: &RepairedNode, path: &str) -> anyhow::Result<u64> {
    let begun: RepairBegun = read(&json(&send(node.client.request("POST", path)).await?)?)?;
    Ok(begun.released)
}

async fn ask(node: &RepairedNode) -> anyhow::Result<RepairView> {
    node.client.get("/v1/repair").await
}

/// Waits until every pair of live nodes was compared since `begun`. Returns the nodes that went down meanwhile.
async fn wait(asked: &[RepairedNode], begun: Instant) -> anyhow::Result<BTreeSet<String>> {
    let mut away = BTreeSet::new();
    for node in asked {
        loop {
            let repair: RepairView = node.client.get_patiently("/v1/repair").await?;
            let is_open = |pair: &&PairView| {
                let was_up = asked.iter().any(|other| other.id == pair.node);
                was_up && pair.oldest_proof_seconds > begun.elapsed().as_secs_f64()
            };
            let open: Vec<&NodeId> =
                repair.pairs.iter().filter(is_open).map(|pair| &pair.node).collect();
            if open.is_empty() {
                break;
            }
            let cluster: ClusterView = node.client.get_patiently("/v1/cluster").await?;
            let down = Lacks::of(&cluster).down;
            if open.iter().all(|node| down.iter().any(|down| down == node.as_str())) {
                away.extend(down);
                break;
            }
            sleep(ASK_EVERY).await;
        }
    }
    Ok(away)
}

async fn show(asked: &[RepairedNode], as_json: bool) -> anyhow::Result<()> {
    if as_json {
        let mut answers = serde_json::Map::new();
        for node in asked {
            answers.insert(node.id.to_string(), node.client.get_json("/v1/repair").await?);
        }
        output::write_json(&answers.into())?;
        return Ok(());
    }
    let mut repairs = Vec::new();
    for node in asked {
        repairs.push((node.id.clone(), ask(node).await?));
    }
    output::write(render(&repairs).as_bytes())?;
    Ok(())
}

/// A line for each pair of nodes.
fn render(repairs: &[(NodeId, RepairView)]) -> String {
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("WITH", Align::Left),
        ("OLDEST PROOF", Align::Right),
        ("RECORDS", Align::Right),
        ("BYTES", Align::Right),
    ]);
    for (node, repair) in repairs {
        for pair in &repair.pairs {
            table.push(vec![
                node.as_str().into(),
                pair.node.as_str().into(),
                format!("{:.1} s", pair.oldest_proof_seconds).into(),
                pair.records_repaired.to_string().into(),
                pair.bytes_moved.to_string().into(),
            ]);
        }
    }
    let debt = repairs.iter().map(|(_, repair)| repair.debt_seconds).fold(0.0, f64::max);
    let hints = repairs.iter().flat_map(|(_, repair)| &repair.hints);
    let hints: u64 = hints.map(|hints| hints.count).sum();
    format!("repair debt {debt:.1} s, {hints} hints\n\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn a_refilling_node_is_awaited_and_a_down_node_is_reported() {
        let of = |nodes: &[serde_json::Value]| Lacks::of(&cluster(nodes, &json!(null)));
        let b = || vec!["b".to_owned()];
        let node = |role, state| json!({"id": "b", "role": role, "state": state});
        let up = json!({"id": "a"});
        let gone = node("member", "down");
        let down = Lacks { down: b(), ..Lacks::default() };
        assert_eq!(of(&[up.clone(), gone.clone()]), down);
        assert_eq!(of(&[up.clone(), node("joining", "down")]), down);
        let place = Lacks { place: b(), ..Lacks::default() };
        assert_eq!(of(&[up.clone(), gone.clone(), node("candidate", "up")]), place);
        let data = Lacks { data: b(), ..Lacks::default() };
        assert_eq!(of(&[up.clone(), gone, node("joining", "up")]), data);
        assert_eq!(of(&[up, node("candidate", "up")]), Lacks::default(), "it is new");
    }
}
