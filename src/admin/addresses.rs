//! Finds nodes that advertise a loopback address, as those of Compose do for the clients on their host. Inside a container,
//! such an address leads to the wrong node or to none.

use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use tokio::time::timeout;

use crate::client::Endpoints;
use crate::scheme::is_loopback;
use starling_api::cluster::{ClusterView, NodeView};
use starling_types::NodeId;

/// A node that takes longer keeps its advertised address.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The fields of `GET /v1/cluster` that say who responds.
#[derive(Deserialize)]
struct Identity {
    cluster_id: String,
    this_node: NodeId,
}

impl Endpoints {
    /// Replaces each loopback address in `cluster` by the given address at which that node responds.
    ///
    /// Other addresses stay, and so do all if only one address was given. A given address may be that of a load balancer.
    pub async fn locate(&self, cluster: &mut ClusterView) {
        let urls = self.urls();
        let is_unsure = |node: &NodeView| {
            node.http
                .as_ref()
                .is_some_and(|http| is_loopback(http) && !urls.contains(&self.url_of(http)))
        };
        let is_advertised = |url: &&String| {
            cluster.nodes.iter().flat_map(|node| &node.http).any(|http| self.url_of(http) == **url)
        };
        if urls.len() < 2 || !cluster.nodes.iter().any(is_unsure) {
            return;
        }
        let others: Vec<&String> = urls.iter().filter(|url| !is_advertised(url)).collect();
        let identities = join_all(others.iter().map(|url| self.identity_at(url))).await;
        for (url, identity) in others.into_iter().zip(identities) {
            let Some(identity) = identity.filter(|it| it.cluster_id == cluster.cluster_id) else {
                continue;
            };
            let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
            for node in &mut cluster.nodes {
                if node.id == identity.this_node && is_unsure(node) {
                    node.http = Some(address.into());
                }
            }
        }
    }

    async fn identity_at(&self, url: &str) -> Option<Identity> {
        let client = self.client_at(url).ok()?;
        timeout(ASK_TIMEOUT, client.get("/v1/cluster")).await.ok()?.ok()
    }
}
