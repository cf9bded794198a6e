//! `starling cluster wait`.
//!
//! The command does not wait for other sites, so that a rolling restart can continue while a site is down or behind.

use anyhow::{bail, ensure};
use clap::Args;
use tokio::time::Instant;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output::{self, tell};
use starling_admin::client::{Client, read, send};
use starling_admin::errors::WrongUsage;
use starling_admin::polling::{self, NotYet, PATIENCE, fetch};
use starling_api::cluster::{ClusterView, NodeState, NodeView};
use starling_api::repair::RepairView;
use starling_api::verdict::Severity;
use starling_types::{NodeId, Ttl};

/// Waits until a node is ready, all others see it, its replicas are equal to theirs, and it can stop without costing
/// a quorum or leaving one to a sick node. Run it before and after each restart.
#[derive(Args, Debug)]
pub(crate) struct WaitArgs {
    /// The node to wait for [default: all nodes, and the end of a running transition]
    #[arg(value_name = "NODE")]
    only: Option<NodeId>,
    /// Fail after this time, such as 30s or 2h
    #[arg(long, value_name = "TIME", default_value = "10m")]
    timeout: Ttl,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: WaitArgs) -> anyhow::Result<Outcome> {
    let mut wait = Wait {
        client: args.node.client()?,
        args: &args,
        compared_since: None,
        may_stop: true,
        warning: None,
    };
    polling::until(&crate::terminal::progress(), Some(args.timeout), async || wait.check().await)
        .await?;
    if let Some(id) = args.only.as_ref().filter(|_| !wait.may_stop) {
        tell!(
            "starling: note: even now, some keys have too few replicas to keep a quorum without {id}"
        );
    }
    if let Some(warning) = &wait.warning {
        tell!("starling: warning: {warning} See `starling cluster status`");
    }
    output::write_line(&match &args.only {
        Some(id) => format!("{id} is ready, and its replicas are equal to the others"),
        None => "all nodes are ready, and their replicas are equal".to_owned(),
    })?;
    Ok(Outcome::Done)
}

struct Wait<'a> {
    args: &'a WaitArgs,
    client: Client,
    /// When the nodes were found ready, and told to compare their replicas. Older comparisons don't count.
    compared_since: Option<Instant>,
    /// Whether the awaited nodes could stop at the last check.
    may_stop: bool,
    /// The verdict of the last check, if keys may be lost. No wait repairs that.
    warning: Option<String>,
}

impl Wait<'_> {
    async fn check(&mut self) -> anyhow::Result<()> {
        // Clear the start time until the readiness checks below pass, so that a node failure restarts the comparison of
        // replicas.
        let compared_since = self.compared_since.take();
        let mut cluster: ClusterView = read(&fetch(&self.client, "/v1/cluster").await?)?;
        self.args.node.endpoints().locate(&mut cluster).await;
        let nodes = awaited(&cluster, self.args.only.as_ref())?;
        self.may_stop = nodes.iter().all(|node| node.may_stop);
        let risk =
            cluster.verdict.as_ref().filter(|it| matches!(&*it.code, "damaged-keys" | "alarm"));
        self.warning = risk.map(|it| it.sentence.clone());
        let clients =
            nodes.iter().map(|node| self.args.node.endpoints().client_for(&cluster, node));
        let clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
        for client in &clients {
            fetch(client, "/readyz").await?;
        }
        let since = match compared_since {
            Some(since) => since,
            None => begin_comparing(&clients).await?,
        };
        self.compared_since = Some(since);
        for (node, client) in nodes.iter().zip(&clients) {
            let repair: RepairView = read(&fetch(client, "/v1/repair?local=true").await?)?;
            let is_up = |id: &NodeId| {
                cluster.members().any(|it| it.id == *id && it.state != NodeState::Down)
            };
            let mut pairs = repair.pairs.iter().filter(|pair| is_up(&pair.node));
            if let Some(pair) =
                pairs.find(|it| it.oldest_proof_seconds > since.elapsed().as_secs_f64())
            {
                bail!(NotYet(format!("{} compares its replicas with {}", node.id, pair.node)));
            }
        }
        self.check_seen(&cluster, &nodes).await
    }

    /// Checks that every live node sees the awaited nodes as up.
    async fn check_seen(&self, cluster: &ClusterView, awaited: &[&NodeView]) -> anyhow::Result<()> {
        for node in cluster.members().filter(|node| node.state == NodeState::Up) {
            let client = self.args.node.endpoints().client_for(cluster, node)?;
            let theirs: ClusterView = read(&fetch(&client, "/v1/cluster?local=true").await?)?;
            let is_seen =
                |id: &NodeId| theirs.members().any(|it| it.id == *id && it.state == NodeState::Up);
            if let Some(unseen) = awaited.iter().find(|it| !is_seen(&it.id)) {
                bail!(NotYet(format!("{} does not see {} yet", node.id, unseen.id)));
            }
        }
        Ok(())
    }
}

/// Starts anti-entropy on the nodes. If the token lacks the `admin` right, the nodes refuse, and the command waits for
/// their next regular comparison instead.
async fn begin_comparing(clients: &[Client]) -> anyhow::Result<Instant> {
    let begun = Instant::now();
    for client in clients {
        let response = send(client.request("POST", "/v1/repair").timeout(PATIENCE)).await?;
        ensure!(
            !response.status.is_server_error(),
            NotYet("a node can't compare its replicas yet".into())
        );
    }
    Ok(begun)
}

/// The nodes to wait for. Fails with `NotYet` until the cluster sees them as healthy.
fn awaited<'a>(
    cluster: &'a ClusterView,
    only: Option<&NodeId>,
) -> anyhow::Result<Vec<&'a NodeView>> {
    let nodes: Vec<&NodeView> = match only {
        Some(id) => cluster.nodes.iter().filter(|node| node.id == *id).collect(),
        None => cluster.members().collect(),
    };
    if nodes.is_empty() {
        let names: Vec<&str> = cluster.nodes.iter().map(|node| node.id.as_str()).collect();
        bail!(WrongUsage(format!(
            "the cluster has no node of this name; it has {}",
            names.join(", ")
        )));
    }
    // A node with a new disk is listed twice. The last entry is more informative.
    if let Some(missing) = nodes.iter().rev().find_map(|node| cluster.why_unhealthy(node)) {
        bail!(not_yet(cluster, missing));
    }
    ensure!(
        only.is_some() || cluster.transition.is_none(),
        not_yet(cluster, "a transition is running".into())
    );
    if let Some(why) = nodes.iter().find_map(|node| cluster.why_needed(node)) {
        bail!(not_yet(cluster, why));
    }
    Ok(nodes)
}

/// Adds a bad verdict to the reason, because waiting alone may then not help.
fn not_yet(cluster: &ClusterView, why: String) -> NotYet {
    NotYet(match cluster.verdict.as_ref().filter(|it| it.severity == Severity::Bad) {
        Some(verdict) => format!("{why}. {} See `starling cluster status`", verdict.sentence),
        None => why,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::tests::cluster;

    fn node(id: &str, state: &str, may_stop: bool) -> Value {
        let status = json!({
            "age_seconds": 0, "started": "", "disk_bytes": 0, "takes_writes": true, "incomplete_partitions": 0,
            "damaged_keys": 0, "alarms": [], "hints": 0, "hint_bytes": 0, "oldest_proof_seconds": 0,
            "overloaded": false, "requests": {"reads": 0, "writes": 0, "refused": 0, "failed": 0}, "latency_ms": {},
            "behind_in": [], "indexing": [], "unreached": [],
        });
        json!({"id": id, "state": state, "may_stop": may_stop, "http": "host:7070", "status": status})
    }

    fn missing(nodes: &[Value], only: Option<&str>) -> Option<String> {
        let only = only.map(|id| NodeId::new(id).expect("valid"));
        awaited(&cluster(nodes, &json!(null)), only.as_ref()).err().map(|error| error.to_string())
    }

    #[test]
    fn a_node_is_awaited_until_it_is_up_and_can_stop() {
        let nodes = [node("a", "up", false), node("b", "up", true), node("c", "down", true)];
        assert_eq!(missing(&nodes, None).as_deref(), Some("c is not up"));
        assert_eq!(missing(&nodes, Some("a")).as_deref(), Some("a can't stop while c is not up"));
        assert_eq!(missing(&nodes, Some("b")), None);
        assert!(missing(&nodes, Some("d")).is_some_and(|error| error.ends_with("it has a, b, c")));
    }

    #[test]
    fn a_node_that_is_up_is_awaited_until_it_has_reported() {
        let mut cluster = cluster(&[node("a", "up", true)], &json!(null));
        cluster.nodes[0].status = None;
        let error = awaited(&cluster, None).expect_err("it has no status");
        assert_eq!(error.to_string(), "a has not reported yet");
    }

    #[test]
    fn damaged_keys_are_awaited_unless_they_are_lost() {
        let mut damaged = node("a", "up", true);
        damaged["status"]["damaged_keys"] = 7.into();
        let mut cluster = cluster(&[damaged], &json!(null));
        for (code, expected) in
            [("alarm", Some("a is replacing damaged records")), ("damaged-keys", None)]
        {
            let verdict = json!({
                "severity": "warn", "worst": "warn", "code": code, "sentence": "", "why": "", "advice": [], "also": [],
                "lost_disks": false,
            });
            cluster.verdict = serde_json::from_value(verdict).expect("a verdict");
            let error = awaited(&cluster, None).err().map(|error| error.to_string());
            assert_eq!(error.as_deref(), expected);
        }
    }

    #[test]
    fn a_bad_verdict_is_shown_while_waiting() {
        let mut cluster = cluster(&[node("a", "down", true)], &json!(null));
        let verdict = json!({
            "severity": "bad", "worst": "bad", "code": "", "sentence": "Start a now.", "why": "", "advice": [], "also": [],
            "lost_disks": false,
        });
        cluster.verdict = serde_json::from_value(verdict).expect("a verdict");
        let error = awaited(&cluster, None).expect_err("it is down");
        assert_eq!(error.to_string(), "a is not up. Start a now. See `starling cluster status`");
    }

    #[test]
    fn a_node_that_can_never_stop_is_not_awaited_for_ever() {
        assert_eq!(missing(&[node("a", "up", false)], Some("a")), None);
    }
}
