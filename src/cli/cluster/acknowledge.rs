//! `starling cluster acknowledge`.

use anyhow::{Context as _, ensure};
use clap::Args;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output::tell;
use crate::site::list::join;
use starling_admin::client::{json, problem, read, send};
use starling_api::cluster::{ClusterView, NodeState, NodeView};
use starling_api::status::Acknowledged;
use starling_types::NodeId;

/// Removes alarms from `cluster status` and the web page, once their cause is gone. An alarm that is raised again
/// returns. Also ends the warning about a history that has stopped. All other warnings end with their cause.
#[derive(Args, Debug)]
pub(crate) struct AcknowledgeArgs {
    /// Only the alarms of this node [default: of all nodes that are up]
    #[arg(value_name = "NODE")]
    only: Option<NodeId>,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: AcknowledgeArgs) -> anyhow::Result<Outcome> {
    let mut cluster: ClusterView = args.node.client()?.get("/v1/cluster").await?;
    args.node.endpoints().locate(&mut cluster).await;
    let is_meant = |node: &&NodeView| {
        node.state != NodeState::Down && args.only.as_ref().is_none_or(|only| *only == node.id)
    };
    let meant: Vec<&NodeView> = cluster.nodes.iter().filter(is_meant).collect();
    ensure!(
        !meant.is_empty(),
        "no node of this name is up; `starling cluster status` lists the nodes"
    );
    let has_alarms =
        |node: &&NodeView| node.status.as_ref().is_some_and(|it| !it.alarms.is_empty());
    let alarmed: Vec<&NodeView> = meant.into_iter().filter(has_alarms).collect();
    let stopped = cluster.history.as_ref().map_or(&[][..], |history| &history.stopped);
    if args.only.is_none() && !stopped.is_empty() {
        let response = send(args.node.client()?.request("DELETE", "/v1/histories")).await?;
        ensure!(response.status.is_success(), problem(&response));
        tell!("the cluster no longer expects a history of {}", join(stopped));
    } else if alarmed.is_empty() {
        tell!("there is no alarm to acknowledge");
    }
    for node in alarmed {
        let request =
            args.node.endpoints().client_for(&cluster, node)?.request("DELETE", "/v1/alarms");
        let response = send(request).await.and_then(|response| json(&response));
        let Acknowledged { alarms } = read(&response.with_context(|| node.id.to_string())?)?;
        if !alarms.is_empty() {
            tell!("{}: acknowledged {}", node.id, alarms.join(", "));
        }
        let shown = node.status.iter().flat_map(|status| &status.alarms);
        for kind in shown.filter(|kind| !alarms.contains(kind)) {
            tell!(
                "{}: {kind} stays until its cause is gone: see `starling cluster status`",
                node.id
            );
        }
    }
    Ok(Outcome::Done)
}
