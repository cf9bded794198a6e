//! `starling cluster invite`.

use std::time::Duration;

use anyhow::bail;
use clap::Args;
use futures_util::future::join_all;

use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output;
use crate::output::tell;
use starling_admin::client::{Client, read, send};
use starling_admin::errors::WrongUsage;
use starling_api::cluster::{ClusterView, NodeState, NodeView};
use starling_api::invitations::{InvitationView, NewInvitation, Redemption};
use starling_types::NodeId;

/// The time for asking one node whether it issues certificates.
const PROBE_TIME: Duration = Duration::from_secs(15);

/// Prints an invitation, with which a new machine gets its certificate and joins. It works once, within an hour. Pass
/// it to `starling server --invitation -` on that machine. It also gives an existing node a new certificate. A node
/// with tls.authority_key has to be up. Otherwise use `starling cert node`.
#[derive(Args, Debug)]
pub(crate) struct InviteArgs {
    /// The id of the node
    name: String,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: InviteArgs) -> anyhow::Result<Outcome> {
    let node = NodeId::new(&args.name).map_err(|error| WrongUsage(error.to_string()))?;
    let client = args.node.client()?;
    ensure_issuer(&args.node, &client, &node).await?;
    let answer = client.post_json("/v1/invitations", &NewInvitation { node }).await?;
    let InvitationView { node, expires, invitation, .. } = read(&answer)?;
    tell!("good for {node}, once, until {expires}: starling server --invitation -");
    output::write_line(&invitation)?;
    Ok(Outcome::Done)
}

/// Fails if no live node has the key of the certificate authority. The invited node needs such a node to get its
/// certificate, and the invitation lists only the nodes that are live now.
async fn ensure_issuer(nodes: &NodeArgs, client: &Client, invited: &NodeId) -> anyhow::Result<()> {
    // If the node does not respond, let the next request report the error.
    if issues_certificates(client).await != Some(false) {
        return Ok(());
    }
    let mut cluster: ClusterView = client.get("/v1/cluster").await?;
    nodes.endpoints().locate(&mut cluster).await;
    let is_other = |node: &&NodeView| node.state == NodeState::Up && node.id != cluster.this_node;
    let others: Vec<&NodeView> = cluster.nodes.iter().filter(is_other).collect();
    let clients: Vec<_> =
        others.iter().map(|node| nodes.endpoints().client_for(&cluster, node).ok()).collect();
    let probes = clients.iter().map(|client| async { issues_certificates(client.as_ref()?).await });
    let found = join_all(probes).await;
    if found.contains(&Some(true)) {
        return Ok(());
    }
    let silent = others.iter().zip(found).filter(|(_, issues)| issues.is_none());
    let silent: Vec<&str> = silent.map(|(node, _)| node.id.as_str()).collect();
    if silent.is_empty() {
        bail!(
            "no node that is up has the key of the certificate authority, so an invitation would not work \
             (no-authority). {invited} can join without one, and no other node has to restart:\n\
             1. Copy your folder starling-certs to its machine, and run there: \
             starling cert node {invited} --address HOST > {invited}-tls.toml\n\
             2. To let it issue certificates for later invitations, set tls.authority_key in that file.\n\
             3. Start it with --config {invited}-tls.toml --id {invited} --join PEER, and your usual flags.\n\
             4. Add it with `starling cluster apply`: see \"Replace the first node\" in docs/security.md"
        );
    }
    tell!(
        "warning: the invitation works only if one of these nodes has tls.authority_key, and they can't be asked \
         from here: {}",
        silent.join(", ")
    );
    Ok(())
}

/// Probes whether a node has the certificate authority's key, by redeeming an invalid invitation. A node checks for
/// that key first, so the error code gives the answer. Nothing is changed.
///
/// Returns `None` if the node's response is missing or inconclusive.
async fn issues_certificates(client: &Client) -> Option<bool> {
    let invalid = Redemption { key: "?".into(), addresses: Vec::new(), signature: "?".into() };
    let request = client.request("POST", "/v1/invitations/probe").json(&invalid);
    match send(request.timeout(PROBE_TIME)).await.ok()?.header("starling-error")? {
        "no-authority" => Some(false),
        "invalid-request" => Some(true),
        _ => None,
    }
}
