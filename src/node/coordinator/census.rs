//! Finds all buckets that hold keys, and counts the keys. Each partition is counted by one of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::layout::{Layout, Peer};
use crate::peers::Peers;
use starling_peer::messages::{Answer, BucketCensus, Request};
use starling_protocol::operation::OperationError;
use starling_types::{Bucket, NodeId, ReplicationFactor, VnodeId};

/// How long a node may count.
const COUNT_WITHIN: Duration = Duration::from_secs(30);

/// Counts the keys of all buckets except exact ones. The partitions of a node that fails are counted by their next
/// replicas.
pub(crate) async fn count_keys(
    peers: &Arc<Peers>,
    layout: &Layout,
) -> Result<BTreeMap<Bucket, BucketCensus>, OperationError> {
    let state = &layout.state;
    let tables = ReplicationFactor::all().filter(|n| state.table(*n).is_some());
    let of = |table| state.partitions.iter().map(move |partition| VnodeId { table, partition });
    let mut left: Vec<VnodeId> = tables.flat_map(of).collect();
    let mut failed = BTreeSet::new();
    let mut all = BTreeMap::<Bucket, BucketCensus>::new();
    while !left.is_empty() {
        let shares = share_out(layout, std::mem::take(&mut left), &failed)?;
        let asked = shares.iter().map(|(id, vnodes)| async {
            count_on(peers, layout, layout.peer(id)?, vnodes.clone()).await
        });
        let answers = join_all(asked).await;
        for ((id, vnodes), answer) in shares.into_iter().zip(answers) {
            let Some(counts) = answer else {
                failed.insert(id);
                left.extend(vnodes);
                continue;
            };
            for (bucket, count) in counts {
                *all.entry(bucket).or_default() += count;
            }
        }
    }
    Ok(all)
}

/// Has one node count some vnodes. `None` if it fails.
async fn count_on(
    peers: &Arc<Peers>,
    layout: &Layout,
    peer: &Arc<Peer>,
    vnodes: Vec<VnodeId>,
) -> Option<Vec<(Bucket, BucketCensus)>> {
    let request = Request::Census(vnodes);
    let deadline = Instant::now() + COUNT_WITHIN;
    match peers.call_until_stop(&layout.stamp, peer, request, deadline).await.ok()? {
        Answer::Census(counts) => Some(counts),
        _ => None,
    }
}

/// Gives each vnode to its first replica that is up and has not failed. Sick replicas go last.
pub(crate) fn share_out(
    layout: &Layout,
    vnodes: Vec<VnodeId>,
    failed: &BTreeSet<NodeId>,
) -> Result<BTreeMap<NodeId, Vec<VnodeId>>, OperationError> {
    let mut shares: BTreeMap<NodeId, Vec<VnodeId>> = BTreeMap::new();
    for vnode in vnodes {
        let holders = layout.present_holders(vnode);
        let able = holders.iter().filter(|it| layout.is_up(it) && !failed.contains(&it.id));
        let Some(peer) = able.min_by_key(|it| it.health.is_sick()) else {
            return Err(OperationError::NotReady(format!(
                "no replica of partition {} could count its keys: each is down, incomplete or too slow; try again later",
                vnode.partition.get()
            )));
        };
        shares.entry(peer.id.clone()).or_default().push(vnode);
    }
    Ok(shares)
}
